"""What `relay config check` finds in an HTTP sink, and what `config show` hides."""

import pytest

from relay.config.effective import load_effective
from relay.config.load import load
from sinks.http.errors import retry_after
from tests.servers.fast_receiver import SECRET
from tests.unit.configured import DATABASE, problems, settings, write

HEAD = DATABASE + '[sinks.hooks]\ntype = "http"\n'
URL = 'url = "https://a.example/hook"\n'
TWO = 'endpoints = { a = { url = "https://a.example" }, b = { url = "https://b.example/T0KEN" } }\n'


@pytest.mark.parametrize(
    ("keys", "key", "words"),
    [
        ("", "url", "either a URL or"),
        (URL + TWO, "url", "either a URL or"),
        ('url = "a.example/hook"', "url", "begins with"),
        ('url = "ftp://a.example"', "url", "begins with"),
        ('url = "https://a.example/#top"', "url", 'no "#"'),
        ('url = "https://{header.host}/hook"', "url", "the host comes from the configuration"),
        ('url = "https://a.example{header.path}"', "url", "the host comes from the configuration"),
        ('url = "https://{key}@a.example/"', "url", "the host comes from the configuration"),
        ('url = "https://a.example:99999/"', "url", "valid host and port"),
        ('url = "https://a example/"', "url", "valid host and port"),
        ('url = "https://a..example/"', "url", "valid host and port"),
        ('url = "https://a.example/../{key}"', "url", "without the segments"),
        ('url = "https://a.example/{key:..}"', "url", "without the segments"),
        ('url = "https://a.example/{knid}"', "url", "there is no {knid}"),
        ('endpoints.a.url = "https://{key}/"', "endpoints.a.url", "the host comes from the configuration"),
        ('endpoints."a b".url = "https://a.example"', "endpoints", "names of"),
        (URL + 'headers = { Host = "b" }', "headers", 'no header "Host"'),
        (URL + 'headers = { webhook-id = "{key}" }', "headers", 'no header "webhook-id"'),
        (URL + 'headers = { "a b" = "c" }', "headers", "names that HTTP allows"),
        (URL + 'secret_headers = { A = "b\\nC: d" }', "secret_headers", "one line"),
        (URL + 'signing_secrets = "whsec_c2hvcnQ="', "signing_secrets", "at least 16 bytes"),
        (URL + 'signing_secrets = " "', "signing_secrets", "at least one"),
        (TWO + f'signing_secrets = "{SECRET}"', "signing_secrets", "in each of the endpoints"),
        (TWO + 'endpoint = "c"', "endpoint", "one of the endpoints"),
        (TWO + 'endpoint = "shop {key}"', "endpoint", "one of the endpoints"),
        (URL + 'endpoint = "{key}"', "endpoint", "only with endpoints"),
        (URL + "dead_statuses = [200]", "dead_statuses", "at least 400"),
        (URL + 'ca_file = "/no/such/file"', "ca_file", "can be read"),
        (URL + f'ca_file = "{__file__}"', "ca_file", "PEM"),
        (URL + 'proxy = "socks5://proxy"', "proxy", "a URL such as"),
        (URL + "client = { verify = false }", "client.verify", "no such option"),
    ],
)
def test_a_mistake_is_named_once(tmp_path, keys, key, words):
    (found,) = problems(tmp_path, HEAD + keys)
    assert f"sinks.hooks.{key}" in found
    assert words in found


def test_several_endpoints_share_one_worker(tmp_path):
    assert [settings(tmp_path, HEAD + keys).sinks["hooks"].workers for keys in (URL, TWO)] == [1, 1]


def test_secrets_are_not_shown(tmp_path):
    keys = f"""
    [sinks.hooks.endpoints.a]
    url = "https://user:hidden@a.example/${{HOOK_TOKEN}}"
    signing_secrets = ["{SECRET}"]
    headers = {{ Authorization = "Bearer hidden", Cookie = "hidden", X-Kind = "{{kind}}" }}
    secret_headers = {{ X-Other = "hidden" }}
    """
    env = {"HOOK_TOKEN": "hidden"}
    sink = settings(tmp_path, HEAD + keys, env).sinks["hooks"]
    shown = f"{load_effective(write(tmp_path, HEAD + keys), env)} {sink!r} {sink.sink_class(sink.config).fingerprint()}"
    assert "{kind}" in shown
    assert "hidden" not in shown
    assert SECRET not in shown


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        (" 120 ", 120), ("Thu, 01 Jan 1970 00:20:00 GMT", 200), ("Thu Jan  1 00:20:00 1970", 200),
        ("Thu, 01 Jan 1970 00:00:00 GMT", 0), ("9" * 5000, 3600), ("-5", 0), ("nan", 0), ("²", 0), ("", 0), (None, 0),
    ],
    ids=lambda value: str(value)[:20],
)  # fmt: skip
def test_retry_after(text, seconds):
    assert retry_after(text, now=1000) == seconds


@pytest.mark.parametrize("secrets", ['"${A}"', '["${A}", "${file:/no/such/file}"]'])
def test_commands_that_send_nothing_need_no_secret(tmp_path, secrets):
    keys = f'endpoints.a = {{ url = "${{A}}", signing_secrets = {secrets}, secret_headers = {{ A = "${{A}}" }} }}'
    assert list(load(write(tmp_path, HEAD + keys), {}, brokers=False).sinks) == ["hooks"]
