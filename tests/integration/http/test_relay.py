"""A real relay with several endpoints, of which one is slow or fails, and with secrets that change."""

import base64
import json
from contextlib import contextmanager

import psycopg
import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from tests.crash.brokers import section
from tests.harness.command import Command
from tests.servers.base import wait_until
from tests.servers.fast_receiver import SECRET
from tests.servers.webhooks import run_receiver

WRITE = "insert into relay.outbox (kind, headers, payload) select 'a', %s, to_json(n) from generate_series(1, %s) n"


@contextmanager
def running(url, folder, /, **keys):
    """A relay whose messages die of one attempt. Yields a function that writes for an endpoint, and the log's lines."""
    relay = Command(url, folder)
    relay.configure(section("hooks", type="http", max_attempts=1, **keys) + '[[routes]]\nkind = "*"\nsink = "hooks"\n')
    relay("apply")
    process = relay.start("run")
    log = []
    try:
        with psycopg.connect(url, autocommit=True) as conn:
            yield (lambda endpoint, count=1: conn.execute(WRITE, [json.dumps({"endpoint": endpoint}), count])), log
            assert conn.execute("select count(*) from relay.dead").fetchone() == (0,)
    finally:
        process.kill()
        log += process.communicate()[1].splitlines()


@pytest.mark.one_case
@pytest.mark.parametrize("fault", ["hangs", 401, 404, 500, 503])
def test_one_endpoint_delays_no_other(relay_database_url, tmp_path, receiver, fault):
    with run_receiver() as bad:
        # It hangs for as long as the test wants: no time-out comes to the rescue.
        bad.answer = (lambda request: bad.ended.wait() and 204) if fault == "hangs" else lambda request: fault
        keys = {"endpoints": {"bad": {"url": bad.url}, "good": {"url": receiver.url}}}
        with running(relay_database_url, tmp_path, send_timeout="1h", lease="2h", **keys) as (write, log):
            for number in range(1, 6):
                write("bad", 20)
                write("good")
                wait_until(lambda number=number: len(receiver.accepted) == number and bad.requests)
            assert bad.accepted == []
            bad.answer = lambda request: 204
            bad.ended.set()
            wait_until(lambda: len(bad.accepted) == 100, timeout=60)
    assert len({request.headers["webhook-id"] for request in bad.accepted}) == 100
    assert not [line for line in log if "messages_failed" in line]


@pytest.mark.long
def test_secrets_rotate_without_a_restart_or_a_failure(relay_database_url, tmp_path, receiver):
    new = "whsec_" + base64.b64encode(b"the next key of the tests").decode()
    file = tmp_path / "secrets"

    def rotate(text):
        (tmp_path / "next").write_text(text)
        (tmp_path / "next").replace(file)

    def signs(secret):
        try:
            return bool(Webhook(secret).verify(receiver.accepted[-1].body, dict(receiver.accepted[-1].headers)))
        except WebhookVerificationError:
            return False

    rotate(SECRET)
    with running(relay_database_url, tmp_path, url=receiver.url, signing_secrets=f"${{file:{file}}}") as (write, log):
        for secrets in ([SECRET], [SECRET, new], [new]):
            rotate("\n".join(secrets))
            wait_until(
                lambda secrets=secrets: write("") and list(filter(signs, [SECRET, new])) == secrets, interval=0.2
            )
    assert not [line for line in log if "sink_unavailable" in line or SECRET[6:] in line or new[6:] in line]


@pytest.mark.parametrize(
    ("refused", "status", "keys"),
    [
        (12, 401, {}),
        (12, 401, {"order": "key"}),
        (40, 403, {"in_flight": 1}),
        (10_000, 401, {}),
        (10_000, 503, {"order": "key", "workers": 2}),
        (10_000, 401, {"endpoint": "a"}),
    ],
)
@pytest.mark.one_case
@pytest.mark.timeout(400)
def test_webhooks_that_are_refused_stop_no_others(relay_database_url, tmp_path, receiver, refused, status, keys):
    receiver.answer = lambda request: 204 if request.body.isascii() else status
    write = (
        "insert into relay.outbox (kind, key, payload)"
        " select 'a', gen_random_uuid(), to_json(%s::text) from generate_series(1, %s)"
    )
    place = {"endpoints": {"a": {"url": receiver.url}}} if "endpoint" in keys else {"url": receiver.url}
    with (
        running(relay_database_url, tmp_path, **place, **keys),
        psycopg.connect(relay_database_url, autocommit=True) as conn,
    ):
        conn.execute(write, ["zoë", refused])
        wait_until(lambda: receiver.requests)
        conn.execute(write, ["zoe", 50])
        wait_until(lambda: len(receiver.accepted) == 50, timeout=90)
        conn.execute(write, ["zoe", 200])
        wait_until(lambda: len(receiver.accepted) == 250, timeout=90)
        receiver.answer = lambda request: 204
        wait_until(lambda: len(receiver.accepted) == 250 + refused, timeout=150)


@pytest.mark.long
def test_an_outage_of_one_key_is_not_logged_as_over(relay_database_url, tmp_path, receiver):
    receiver.answer = lambda request: 502
    with (
        running(relay_database_url, tmp_path, url=receiver.url, order="key") as (_, log),
        psycopg.connect(relay_database_url, autocommit=True) as conn,
    ):
        conn.execute("insert into relay.outbox (kind, key, payload) select 'a', 'k', '{}' from generate_series(1, 3)")
        wait_until(lambda: len(receiver.requests) >= 8, timeout=60)
    assert [sum(code in line for line in log) for code in ("sink_unavailable", "sink_recovered")] == [1, 0]


@pytest.mark.long
def test_an_urgent_webhook_passes_the_backlog_of_a_slow_receiver(relay_database_url, tmp_path, receiver):
    receiver.answer = lambda request: receiver.ended.wait(1) or 204
    with (
        running(relay_database_url, tmp_path, url=receiver.url) as (write, log),
        psycopg.connect(relay_database_url, autocommit=True) as conn,
    ):
        write("", 600)
        wait_until(lambda: receiver.requests)
        conn.execute("insert into relay.outbox (kind, payload, priority) values ('a', '0', 'urgent')")
        before = len(receiver.requests)
        wait_until(lambda: b"0" in [request.body for request in receiver.requests], timeout=90)
    assert [request.body for request in receiver.requests].index(b"0") - before <= 6 * 16
    assert not [line for line in log if "sink_unavailable" in line]


@pytest.mark.long
@pytest.mark.parametrize(("shards", "bad"), [(1, 30), (8, 30), (8, 1)])
def test_a_key_that_keeps_failing_does_not_fill_every_probe(relay_database_url, tmp_path, receiver, shards, bad):
    receiver.answer = lambda request: 502 if request.headers["outbox-key"] == "bad" else 204
    write = "insert into relay.outbox (kind, key, payload) select 'a', %s, to_json(n) from generate_series(1, %s) n"
    with (
        running(relay_database_url, tmp_path, url=receiver.url, order="key", shards=shards),
        psycopg.connect(relay_database_url, autocommit=True) as conn,
    ):
        conn.execute(write, ["bad", bad])
        wait_until(lambda: receiver.requests)
        conn.execute(write, ["good", 30])
        wait_until(lambda: len(receiver.accepted) == 30, timeout=25)
        receiver.answer = lambda request: 204
        wait_until(lambda: len(receiver.accepted) == 30 + bad, timeout=30)
    assert [int(request.body) for request in receiver.accepted] == [*range(1, 31), *range(1, bad + 1)]
