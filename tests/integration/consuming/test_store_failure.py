"""`relay.store_failure` and `relay.is_key_waiting`, as a consumer in any language calls them."""

from datetime import timedelta
from uuid import uuid4

import psycopg
import pytest


@pytest.fixture
def store(outbox):
    outbox.configure({"plain": {}, "ordered": {"order": "key", "shards": 4}}, max_attempts=3)

    def call(sink="plain", **arguments):
        usual = {"source": "orders", "consumer_group": "billing", "message_id": uuid4(), "kind": "made", "error": "no"}
        given = {"sink": sink, **usual, "payload": '{"a":  1}', **arguments}
        named = ", ".join(f"{name} => %s" for name in given)
        return outbox.sql(f"select relay.store_failure({named})", *given.values())[0][0]

    return call


def is_waiting(outbox, key):
    return outbox.sql("select relay.is_key_waiting('ordered', %s)", key)[0][0]


def test_a_failure_waits_for_its_retry_in_one_sink(outbox, store):
    message_id = uuid4()
    assert store(message_id=message_id, retry_after=timedelta(hours=1)) == "stored"
    assert outbox.sql(
        "select sink, message_id, payload::text, attempts, last_error, run_at > created_at + '59 min',"
        " dedupe_key ~ '^consumed:[0-9]{20}:from:orders:billing:[0-9a-f]{32}$' from relay.outbox"
    ) == [("plain", message_id, '{"a":  1}', 1, "no", True, True)]


@pytest.mark.parametrize("rejected", [False, True])
def test_a_redelivery_is_stored_once_and_another_message_with_its_id_is_kept(outbox, store, rejected):
    same = {"message_id": uuid4(), "rejected": rejected}
    first = "dead" if rejected else "stored"
    assert [store(**same), store(**same), store(**same, payload="2")] == [first, "duplicate", first]
    assert outbox.count(table="dead" if rejected else "outbox") == 2


def test_the_last_attempt_is_dead_and_an_uncounted_one_is_not(outbox, store):
    assert [store(max_attempts=1), store(max_attempts=1, counted=False), store(error=None)] == [
        "dead",
        "stored",
        "stored",
    ]
    assert outbox.sql("select attempts, run_at is null from relay.outbox order by id") == [(0, False), (0, True)]


def test_a_key_waits_while_it_has_a_stored_message_or_is_blocked(outbox, store):
    store("ordered", key="retried", retry_after=timedelta(hours=1))
    store("ordered", key="skipped", rejected=True)
    store("ordered", key="blocked", rejected=True, blocks=True)
    keys = ("retried", "skipped", "blocked", "other")
    assert [is_waiting(outbox, key) for key in keys] == [True, False, True, False]
    stuck = outbox.sql("select key, retry_at is null from relay.stuck_keys order by 1")
    assert stuck == [("blocked", True), ("retried", False)]
    outbox.sql("delete from relay.outbox")
    assert not is_waiting(outbox, "retried")


@pytest.mark.parametrize(
    "wrong", [{"sink": "nowhere"}, {"source": "a:b"}, {"kind": ""}, {"body": b"x"}, {"message_id": None}]
)
def test_a_wrong_argument_is_named(outbox, store, wrong):
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=next(iter(wrong))):
        store(**wrong)
