"""Large messages: a claim is bounded by bytes, and whoever does not send them does not read them."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from relay.admin.status import read_status
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.maintenance.claim_reaper import reap
from relay.maintenance.promoter import promote
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until

MIB = 1024 * 1024


def resident(pid: int, key: str) -> int:
    """Bytes: `VmRSS` is what it has now, `VmHWM` the most that it ever had."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(f"{key}:"))


def insert_large(outbox: Outbox, count: int, size: int) -> None:
    """Messages whose bodies no compression makes smaller."""
    outbox.sql(
        "insert into relay.outbox (kind, body)"
        " select 'large', body from generate_series(1, %s),"
        " (select string_agg(sha512((random() || n::text)::bytea), ''::bytea) as body"
        "    from generate_series(1, %s) n) random_bytes",
        count,
        size // 64,
    )


def test_memory_is_bounded_by_bytes(outbox: Outbox) -> None:
    outbox.configure(batch_messages=500, batch_bytes="4MiB", keep_data=False, send_timeout="5s", lease="20s")
    with outbox.relay() as relay:
        idle = resident(relay.pid, "VmHWM")
        insert_large(outbox, 512, MIB // 4)
        insert_large(outbox, 4, 8 * MIB)
        outbox.wait_until_empty(timeout=60)
        most = resident(relay.pid, "VmHWM")
        small = outbox.insert(1)
        outbox.wait_until_empty()
    calls = outbox.broker.calls()
    assert max(len(call.ids) for call in calls) <= 16, "4 MiB in pieces of 256 KiB"
    assert len([call for call in calls if len(call.ids) == 1]) >= 4, "what is larger than the limit goes alone"
    assert len(outbox.broker.copies()) == 516 + len(small)
    assert most - idle < 50 * MIB, "the backlog has 160 MiB"


def test_who_does_not_send_reads_no_payload(outbox: Outbox) -> None:
    outbox.configure()
    insert_large(outbox, 20, MIB // 4)
    token = "00000000-0000-4000-8000-000000000001"
    outbox.sql("update relay.outbox set run_at = now() - interval '1 s' where id % 2 = 1")
    outbox.sql(
        "insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)"
        f" select '{token}', 'main', 'gone', now(), now() - interval '1 s', array_agg(id)"
        "   from relay.outbox where run_at is null"
    )
    before = payload_pages(outbox)
    with closing(Database(outbox.url)) as database:
        assert read_status(database).sinks[0].claimed == 10
        assert reap(database) == ("main", "gone", 10)
        assert promote(database, 100) == 10
        database.query(statement("maintenance/maintenance/next_due"), dict(NO_FLOORS))
    assert payload_pages(outbox) == before
    assert outbox.count("octet_length(body) > 0 and md5(body) <> ''") == 20
    assert payload_pages(outbox) > before, "this is how reading them would have shown"


def payload_pages(outbox: Outbox) -> int:
    """Pages of large values that were read so far, by sessions that have ended."""
    sessions = "select pid from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()"
    wait_until(lambda: not outbox.sql(sessions), what="the end of the other sessions")
    found: int = outbox.sql(
        "select toast_blks_read + toast_blks_hit from pg_statio_all_tables where relid = 'relay.outbox'::regclass"
    )[0][0]
    return found
