"""A setting means the same in the file, in `${NAME}`, in `${file:…}` and in a `RELAY_` variable."""

import json
import re
import sys
from copy import deepcopy
from importlib.resources import files

import pytest
from psycopg.conninfo import conninfo_to_dict

from relay.commands.run import run
from relay.config import load as loader
from relay.config.effective import load_effective
from relay.config.interpolation import interpolate
from relay.config.key_paths import find, put
from relay.config.load import load
from relay.errors import ConfigError, DatabaseUnavailable
from sinks.kafka.options import producer_options
from tests.unit.configured import DATABASE, MEMORY, problems, settings, write

DEFINITIONS = (SCHEMA := json.loads(files("relay.config").joinpath("relay.schema.json").read_text()))["definitions"]
REDIS, HTTP = {"url": "redis://127.0.0.1:1"}, {"url": "http://127.0.0.1:1"}
REQUIRED = {
    **dict.fromkeys(["sidekiq type", "celery type", "bullmq type", "redis-stream type"], REDIS),
    **dict.fromkeys(["http type", "Endpoint", "RegistryOptions"], HTTP),
    "rabbitmq type": {"url": "amqp://127.0.0.1:1", "routing_key": "a"},
    "nats type": {"url": "nats://127.0.0.1:1", "subject": "a"},
    "sqs type": {"queue": "a"},
    "sns type": {"topic": "arn:aws:sns:us-east-1:123456789012:a"},
    "local type": {"jobs": ["a"]},
    "pgmq library": {"queue": "a"},
    "table library": {"table": "a", "kind": "a", "state": "a", "waiting": ["b"], "done": "delete"},
    "DatabaseSettings": {"url": "postgresql://127.0.0.1:1/app"},
    "SinkKeys": {"type": "memory"},
    "AdoptKeys": {"library": "good_job"},
    "Route": {"kind": "a", "sink": "broker"},
    "Schedule": {"cron": "@daily", "kind": "a"},
    "Consume": {"sink": "broker"},
    "LargePayloads": {"bucket": "abc"},
    "Rule": {"limit": "1h"},
    "Expression": {"sql": "a"},
}
"""What a table needs to be valid, by its type, its library or the name of its definition."""
SIDEKIQ = DATABASE + '[sinks.a]\ntype = "sidekiq"\nurl = "redis://127.0.0.1:1"\n'
KAFKA = DATABASE + '[sinks.a]\ntype = "kafka"\nclient."bootstrap.servers" = "${BROKERS}"\n'


def changed(tree, path, value):
    put(tree := deepcopy(tree), path, value)
    return tree


def walk(schema, tree, path, seen):
    """Yield a valid configuration, the path and the schema of each setting."""
    if not isinstance(schema, dict):
        return
    if (name := schema.get("$ref", "").rpartition("/")[2]) in DEFINITIONS.keys() - seen:
        seen.add(name)
        required = REQUIRED.get(
            name.rpartition(".")[2], {"type": "fixed"} if "bullmq" in name and "Backoff" in name else {}
        )
        if "endpoints" in path:  # They replace the sink's URL.
            tree = changed(tree, path[:2], {"type": "http"})
        table = find(tree, path)
        yield from walk(
            DEFINITIONS[name], changed(tree, path, required | (table if isinstance(table, dict) else {})), path, seen
        )
    for key, inner in schema.get("properties", {}).items():
        # A setting that several types inherit differs only in the "(type) " before its description.
        if (identity := key + re.sub(r'"\([\w-]+\) ', "", json.dumps(inner))) not in seen:
            seen.add(identity)
            yield tree, (*path, key), inner
        yield from walk(inner, tree, (*path, key), seen)
    yield from walk(
        schema.get("additionalProperties"), changed(tree, path, {}) if path[1:] else tree, (*path, "a"), seen
    )
    yield from walk(schema.get("items"), changed(tree, path, [{}]), (*path, 0), seen)
    parts = schema.get("allOf") or schema.get("anyOf", [])
    for index, part in enumerate(parts):
        if isinstance(part, dict) and "if" in part:
            (key,) = part["if"]["required"]
            variant = parts[0]["properties"][key]["anyOf"][0]["enum"][index - 1]
            table = {key: variant, **REQUIRED.get(f"{variant} {key}", {})}
            yield from walk(part["then"], changed(tree, path, table), path, seen)
        else:
            yield from walk(part, tree, path, seen)


def toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {toml(inner)}" for key, inner in value.items()) + "}"
    return f"[{', '.join(map(toml, value))}]" if isinstance(value, list) else json.dumps(value)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "section",
    [
        pytest.param(section, marks=pytest.mark.system if section in ("sinks", "adopt") else ())
        for section in SCHEMA["properties"]
    ],
)
def test_every_setting_through_every_source(tmp_path, monkeypatch, section):
    monkeypatch.setattr(loader, "find_problems", lambda *_: ())  # Building the brokers' clients would take minutes.
    base = {"database": REQUIRED["DatabaseSettings"]}
    if section == "cutover":
        base["adopt"] = {"a": {"library": "good_job", "sink": "broker"}}

    def outcome(tree, **env):
        """Return the settings as text, in which 0 differs from False, or the list of problems."""
        if '"broker"' in json.dumps(tree) or "consume" in path or section == "routes":
            tree = changed(tree, ("sinks", "broker"), {"type": "redis-stream", **REDIS})
        try:
            loaded = load(write(tmp_path, "\n".join(f"{key} = {toml(inner)}" for key, inner in tree.items())), env)
        except ConfigError as error:
            return error.problems
        return repr((loaded.model_dump(), [adoption.cutover for adoption in loaded.adopt.values()]))

    cases, failures = list(walk(SCHEMA["properties"][section], base, (section,), set())), []
    if section == "service":  # The only setting outside a section.
        cases = [(base, (section,), SCHEMA["properties"][section])]
    assert cases
    for tree, path, schema in cases:
        variable, substituted = "RELAY_" + "__".join(map(str, path)).upper(), changed(tree, path, "${VALUE}")
        if section == "service":
            variable = "OUTBOX_RELAY_SERVICE"
        assert isinstance(outcome(tree), str), (path, outcome(tree))
        assert "variable VALUE" in "\n".join(outcome(substituted)), path
        for value in (0, 1, "", ["a"] if '"array"' in json.dumps(schema) else schema.get("default", "a")):
            text = value if isinstance(value, str) else toml(value)
            (tmp_path / "value").write_text(text + "\r\n")
            as_text = expected = outcome(changed(tree, path, value))
            if isinstance(expected, list) and text != value:
                as_text = outcome(changed(tree, path, text))
                expected = as_text if isinstance(as_text, str) else expected
            outcomes = {variable: outcome(tree, **{variable: text})}
            if section == "service" and not text:  # Like the container's other variables, a blank one is unset.
                assert outcomes.pop(variable) == outcome(tree)
            if path[-1] != "payload":  # A reference in a message is always text.
                outcomes["${VALUE}"] = outcome(substituted, VALUE=text)
                outcomes["${file:"] = outcome(changed(tree, path, f"${{file:{tmp_path}/value}}"))
            for source, actual in outcomes.items():
                # A valid value can make another setting invalid. The problem is then the same as with the file.
                is_named = isinstance(expected, list) and isinstance(actual, list) and source in str(actual)
                if actual not in (expected, as_text) and not is_named:
                    failures.append((path, text, source, actual if isinstance(actual, list) else "accepted"))
    assert not failures, "\n".join(map(str, failures))


@pytest.mark.parametrize("form", ["{}", '"{}"', "'{}'", "{}\r"])
@pytest.mark.parametrize(
    ("key", "text", "written"),
    [
        ("retry", "0", "0"),
        ("retry", "1", "1"),
        ("retry", "False", "false"),
        ("queue", "2024", '"2024"'),
        ("history", "7d", '"7d"'),
        ("backoff", "{ base = 2 }", "{ base = 2 }"),
        ("client.username", "1234", '"1234"'),
        ("client.socket_keepalive", "false", "false"),
        ("client.health_check_interval", "5", "5"),
    ],
)
def test_values_as_env_files_supply_them(tmp_path, form, key, text, written):
    expected = repr(settings(tmp_path, f"{SIDEKIQ}{key} = {written}").model_dump())
    for variable in ("VALUE", "RELAY_SINKS__A__" + key.replace(".", "__").upper()):
        assert (
            repr(settings(tmp_path, SIDEKIQ + key + ' = "${VALUE}"', {variable: form.format(text)}).model_dump())
            == expected
        )


def test_a_number_of_retries_in_quotes_is_no_boolean(tmp_path):
    assert repr(settings(tmp_path, SIDEKIQ + 'retry = "0"').sinks["a"].options.retry) == "0"


def test_routes_in_the_quotes_of_an_env_file(tmp_path):
    env = {"RELAY_ROUTES": """'[{ kind = "a", sink = "orders" }]'""", "RELAY_ROUTES__0__SHARE": "'[0, 5]'"}
    assert settings(tmp_path, MEMORY, env).routes[0].share == (0, 5)


@pytest.mark.parametrize("text", ["12345e3", "1_000", "0x10", "true", "[1]", "1 #2", " a ", "", "'12'", "'[1]'"])
def test_a_password_is_text(tmp_path, text):
    def password(variable):
        return settings(tmp_path, SIDEKIQ + 'client.password = "${P}"', {variable: text}).sinks["a"].client["password"]

    assert (password("P"), password("RELAY_SINKS__A__CLIENT__PASSWORD")) == (text, text.strip("'"))


def test_a_reference_in_a_message_stays_text(tmp_path):
    text = MEMORY + '[schedules.a]\ncron = "@daily"\nkind = "a"\npayload = { account = "${ID}" }'
    assert settings(tmp_path, text, {"ID": "12"}).schedules["a"].payload == {"account": "12"}


def test_a_table_from_a_reference_is_masked(tmp_path):
    (tmp_path / "table").write_text('{ pin = "hunter2" }')
    for reference in (f"file:{tmp_path}/table", "TABLE"):
        file = write(tmp_path, MEMORY + f'client = "${{{reference}}}"')
        assert "hunter2" not in str(load_effective(file, {"TABLE": '{"password": "hunter2"}'}))


CONSUMED = SIDEKIQ.replace("sidekiq", "redis-stream") + 'order = "key"\n'
CONSUMER = '[sinks.b]\ntype = "local"\njobs = ["a"]\norder = "key"\n'


@pytest.mark.parametrize(
    "key", ["history", "fair_by", "consumer_groups", CONSUMER + "consume.sink", CONSUMER + "consume"]
)
def test_only_a_command_that_stores_a_setting_needs_its_variable(tmp_path, key):
    file = write(tmp_path, CONSUMED + key + ' = "${UNSET}"')
    load(file, {}, brokers=False)
    with pytest.raises(ConfigError, match="UNSET"):
        load(file, {}, brokers=False, stored=True)


@pytest.mark.parametrize(("key", "text"), [("consume.sink", "a"), ("consume", '{ sink = "a" }')])
def test_a_variable_names_the_consumed_sink(tmp_path, key, text):
    sink = settings(tmp_path, CONSUMED + CONSUMER + key + ' = "${SOURCE}"', {"SOURCE": text}).sinks["a"]
    assert (sink.awaits_consumers, sink.for_handlers) == (True, True)


@pytest.mark.parametrize("keys", ['rate = "${UNSET}"\nburst = 5', 'send_timeout = 60\nlease = "${UNSET}"'])
def test_an_unset_variable_resets_no_other_setting(tmp_path, keys):
    file = write(tmp_path, CONSUMED + 'history = 60\nconsumer_groups = ["${UNSET}"]\n' + keys)
    sink = load(file, {}, brokers=False, stored=True).sinks["a"]
    assert (sink.history, sink.ordered, sink.awaits_consumers) == (60, True, True)


@pytest.mark.parametrize("brokers", ["", " ", '""', ",", "https://127.0.0.1:1", "SASL_SSL://127.0.0.1:1"])
def test_unusable_kafka_brokers(tmp_path, brokers):
    (problem,) = problems(tmp_path, KAFKA, {"BROKERS": brokers})
    assert "BROKERS" in problem


@pytest.mark.parametrize(("scheme", "protocol"), [("kafka+ssl", "SSL"), ("kafka", None)])
def test_kafka_brokers_as_urls(tmp_path, scheme, protocol):
    sink = settings(tmp_path, KAFKA, {"BROKERS": f"{scheme}://127.0.0.1:1,{scheme}://127.0.0.1:2"}).sinks["a"]
    options = producer_options(sink.config)
    assert (options["bootstrap.servers"], options.get("security.protocol")) == ("127.0.0.1:1,127.0.0.1:2", protocol)


def test_a_token_function_in_the_working_directory(tmp_path, monkeypatch):
    (tmp_path / "local_tokens.py").write_text("def fetch(config): ...")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(filter(None, sys.path)))
    settings(tmp_path, KAFKA + 'client.oauth_cb = "local_tokens:fetch"', {"BROKERS": "127.0.0.1:1"})
    assert sys.modules.pop("local_tokens")


@pytest.mark.parametrize(
    ("key", "url", "is_warned"),
    [
        ("RELAY_SINKS__A__URL", "redis://${BLANK}/0", True),
        ("RELAY_SINKS__A__URL", "redis://:a@${BLANK}/0", True),
        ("RELAY_SINKS__A__URL", "redis://127.0.0.1:${BLANK}/0", True),
        ("RELAY_SINKS__A__URL", "redis://127.0.0.1:1/${BLANK}", True),
        ("RELAY_DATABASE_URL", "postgresql://127.0.0.1/${BLANK}?sslmode=require", True),
        ("RELAY_DATABASE_URL", "host=127.0.0.1 dbname=${BLANK} user=a", True),
        ("RELAY_SINKS__A__URL", "redis://${BLANK}:${BLANK}@127.0.0.1:1/0", False),
        ("RELAY_DATABASE_URL", "postgresql://127.0.0.1/shop${BLANK}?${BLANK}", False),
        ("RELAY_DATABASE_URL", "host=127.0.0.1 password=${BLANK}", False),
    ],
)
def test_a_blank_host_port_or_database_gives_a_warning(tmp_path, key, url, is_warned):
    warnings = settings(tmp_path, SIDEKIQ, {key: url, "BLANK": ""}).sources.warnings
    assert ["${BLANK}" in warning for warning in warnings] == [True] * is_warned


@pytest.mark.parametrize("written", ["${PW}", "'${PW}'", " ${PW}"])
def test_a_blank_value_does_not_consume_the_next_connection_parameter(tmp_path, written):
    env = {"RELAY_DATABASE_URL": f"host=127.0.0.1 password={written} dbname=shop", "PW": ""}
    parameters = conninfo_to_dict(settings(tmp_path, MEMORY, env).database.url)
    assert (parameters["password"], parameters["dbname"]) == ("", "shop")


@pytest.mark.parametrize("password", ["a hunter2", "a&hunter2", "a'hunter2", "a' hunter2"])
@pytest.mark.parametrize("url", ["host=a password=${PW}", "host=a password='${PW}'", "postgresql://a/b?password=${PW}"])
def test_a_password_is_masked_whatever_its_variable_is_called(tmp_path, url, password):
    env = {"RELAY_DATABASE_URL": url, "PW": password}
    assert "hunter2" not in str(load_effective(write(tmp_path, MEMORY), env))
    misspelled = url + ("&" if "://" in url else " ") + "sslmod=require"
    assert "hunter2" not in str(problems(tmp_path, MEMORY, env | {"RELAY_DATABASE_URL": misspelled}))


@pytest.mark.parametrize(
    ("path", "written", "expected"),
    [
        ("sinks.a.queue", "mail_${V}", "mail_3"),
        ("sinks.a.stream", "{kind}:${V}", "{kind}:3"),
        ("sinks.a.url", "redis://:${V}@a/${V}", "redis://:%223%22@a/3"),
        ("database.url", "password=${V} dbname=${V}", 'password="3" dbname=3'),
        ("sinks.a.client.password", "a${V}", 'a"3"'),
        ("sinks.a.client", '{"name":${V}}', '{"name":"3"}'),
        ("adopt.a.table", "public.${V}", 'public."3"'),
    ],
)
def test_quotes_are_removed_inside_a_name_or_an_address(path, written, expected):
    assert interpolate(written, lambda *_: '"3"', tuple(path.split("."))) == expected


def test_an_emptied_file_does_not_select_the_default_database(tmp_path):
    (file := tmp_path / "name").write_text("shop")
    loaded = settings(tmp_path, MEMORY, {"RELAY_DATABASE_URL": f"postgresql://127.0.0.1/${{file:{file}}}"})
    file.write_text("\n")
    with pytest.raises(DatabaseUnavailable, match=str(file)):
        loaded.sources.current(("database", "url"), loaded.database.url)


@pytest.mark.parametrize(
    ("option", "text"), [("HEALTH_CHECK_INTERVAL", "30s"), ("SOCKET_READ_SIZE", "1MB"), ("DB", "a")]
)
def test_a_redis_option_that_must_be_a_number(tmp_path, option, text):
    (problem,) = problems(tmp_path, SIDEKIQ, {f"RELAY_SINKS__A__CLIENT__{option}": text})
    assert f"RELAY_SINKS__A__CLIENT__{option}" in problem


def fingerprint(tmp_path, sink_type, keys):
    sink = settings(tmp_path, f'{DATABASE}[sinks.a]\ntype = "{sink_type}"\n{keys}', {}).sinks["a"]
    return sink.sink_class(sink.config).fingerprint()


@pytest.mark.parametrize("sink_type", ["sidekiq", "celery", "redis-stream", "bullmq"])
@pytest.mark.parametrize(
    ("url", "client", "equivalent_url"),
    [
        ("redis://127.0.0.1:1/1", "{ db = 0 }", "redis://127.0.0.1:1/0"),
        ("redis://127.0.0.1:1", '{ db = "" }', "redis://127.0.0.1:1/0"),
        ("redis://localhost:1", '{ host = "127.0.0.1", port = 2, db = "3" }', "redis://127.0.0.1:2/3"),
        ("redis+sentinel://127.0.0.1:1/main", "{ db = 2, port = 3 }", "redis+sentinel://127.0.0.1:1/main/2"),
    ],
)
def test_a_redis_destination_includes_the_address_in_client(tmp_path, sink_type, url, client, equivalent_url):
    overridden = fingerprint(tmp_path, sink_type, f'url = "{url}"\nclient = {client}')
    assert overridden == fingerprint(tmp_path, sink_type, f'url = "{equivalent_url}"')


@pytest.mark.parametrize("key", ["region", "client.region_name"])
def test_an_sqs_destination_includes_the_region(tmp_path, key):
    assert fingerprint(tmp_path, "sqs", f'queue = "jobs"\n{key} = "eu-west-1"') == "sqs eu-west-1 queue jobs"


@pytest.mark.parametrize(("keys", "variable"), [("", "RELAY_SINKS__A__CLIENT__DB"), ('client.db = "${DB}"', "DB")])
def test_a_blank_variable_does_not_replace_the_database_of_a_redis_url(tmp_path, keys, variable):
    (problem,) = problems(tmp_path, SIDEKIQ + keys, {"RELAY_SINKS__A__URL": "redis://127.0.0.1:1/1", variable: ""})
    assert variable in problem


@pytest.mark.parametrize("form", ['"{}"', "'{}'", "{}\r"])
def test_variables_of_commands_as_env_files_supply_them(tmp_path, monkeypatch, form):
    monkeypatch.setenv("OUTBOX_RELAY_SETUP", form.format("true"))
    monkeypatch.setenv("OUTBOX_RELAY_STOP_TIMEOUT", form.format("30s"))
    options = run.make_context("run", []).params
    assert (options["setup"], options["stop_timeout"]) == (True, "30s")
    assert list(load(None, {"RELAY_CONFIG": form.format(write(tmp_path, SIDEKIQ))}).sinks) == ["a"]
