"""No transaction is open while the broker is talked to."""

from __future__ import annotations

from tests.harness.outbox import Outbox
from tests.servers.base import wait_until

WORKERS_SESSION = """
select state, xact_start, backend_xmin from pg_stat_activity
 where datname = current_database() and application_name ~ '^outbox-relay main\\M'
"""
LEASE = "select locked_until from relay.claims"


def test_a_slow_broker_pins_no_transaction(outbox: Outbox) -> None:
    outbox.configure(batch_messages=10, lease="9s")
    outbox.broker.script(hang=True)
    with outbox.relay() as relay:
        ids = outbox.insert(20)
        wait_until(outbox.broker.calls)
        assert outbox.sql(WORKERS_SESSION) == [("idle", None, None)]
        first = outbox.sql(LEASE)
        wait_until(lambda: outbox.sql(LEASE) > first, what="a renewal of the lease during the send")
        assert outbox.sql(WORKERS_SESSION) == [("idle", None, None)]
        outbox.broker.script()
        outbox.wait_until_empty()
        assert relay.events("database_refused") == []
    assert outbox.broker.copies() == dict.fromkeys(ids, 1)
