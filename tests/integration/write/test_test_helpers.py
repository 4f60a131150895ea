"""The helpers for an application's tests leave real messages alone."""

import psycopg
import pytest

from relay import UsageError, publish
from relay.testing import Outbox


@pytest.fixture
def conn(relay_database_url):
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        yield conn


def kinds(conn):
    return [kind for (kind,) in conn.execute("select kind from relay.outbox order by id")]


def test_messages_from_before_the_test_run_stay(conn):
    conn.execute("insert into relay.outbox (kind, payload, created_at) values ('real', '{}', now() - interval '1 day')")
    publish(conn, "test", {}, require_transaction=False)
    assert [message.kind for message in Outbox(conn).published()] == ["test"]
    assert [message.kind for message in Outbox(conn).drain(scheduled=True)] == ["test"]
    assert kinds(conn) == ["real"]


def test_a_database_with_a_running_relay_is_refused(conn):
    conn.execute("insert into relay.relays (worker) values ('production')")
    publish(conn, "real", {}, require_transaction=False)
    with pytest.raises(UsageError):
        Outbox(conn).drain()
    assert kinds(conn) == ["real"]
