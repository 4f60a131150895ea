"""A new bridge moves no row while its table's old reader still runs."""

import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from structlog.testing import capture_logs

from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.polling import takeover
from tests.harness.temporary_roles import role
from tests.integration.adopt.sql_path.conftest import ADD, ADOPTION, TABLE
from tests.servers.base import autocommit, wait_until

WAIT = {"takeover_wait": "15s"}
MARK_ONE = "update events set sent_at = now() where id = (select min(id) from events where sent_at is null)"


class Clock:
    now = 1000.0

    def monotonic(self):
        return self.now


@pytest.fixture
def run(outbox, monkeypatch):
    """Return a function that runs a mover for some simulated seconds."""
    clock = Clock()
    monkeypatch.setattr(takeover, "time", clock)
    outbox.sql(TABLE)

    def run(mover, seconds):
        mover.run_round()
        clock.now += seconds
        for _ in range(3):
            mover.run_round()
        return mover.moved

    return run


def test_the_default_is_to_wait_for_15_seconds_and_to_say_why(outbox, start, run):
    outbox.sql(ADD, 3)
    mover = start(takeover_wait=TableOptions.model_fields["takeover_wait"].default)
    with capture_logs() as lines:
        assert run(mover, 14) == 0
    assert ([line["code"] for line in lines], mover.has_polled) == (["bridge_waits"], True)
    assert ("old reader" in mover.shown()["waits"], mover.shown()["has_failed"]) == (True, False)
    assert (run(mover, 1), mover.shown()["waits"]) == (3, None)


@pytest.mark.parametrize(
    ("done", "finish"),
    [({"sent_at": "now()"}, MARK_ONE), ("delete", "delete from events where id = 1"), ("delete", MARK_ONE)],
)
def test_a_row_that_somebody_else_finishes_starts_the_wait_again(outbox, start, run, done, finish):
    outbox.sql(ADD, 3)
    mover = start(done=done, **WAIT)
    run(mover, 14)
    outbox.sql(finish)
    assert (run(mover, 14), run(mover, 1)) == (0, 2)


def test_time_without_a_due_row_does_not_count_even_across_a_restart(outbox, start, run):
    assert run(start(**WAIT), 3600) == 0
    mover = start(**WAIT)
    run(mover, 3600)
    assert mover.idle
    outbox.sql(ADD, 1)
    assert (run(mover, 14), run(mover, 1)) == (0, 1)


def test_rows_that_the_bridge_would_not_send_yet_do_not_start_the_wait(outbox, start, run):
    outbox.sql("alter table events add run_at timestamptz default now()")
    outbox.sql("insert into events (kind, run_at) values ('paid', now() + '1 day'), ('other', now())")
    mover = start(run_at="run_at", kinds=["paid"], **WAIT)
    run(mover, 3600)
    outbox.sql(ADD, 1)
    assert (run(mover, 14), run(mover, 1)) == (0, 1)


def test_a_row_that_only_expires_is_not_finished(outbox, start, run):
    outbox.sql(ADD, 3)
    outbox.sql("create table clock as select 0 as expired_up_to")
    mover = start(where="id > (select expired_up_to from public.clock)", **WAIT)
    run(mover, 14)
    outbox.sql("update clock set expired_up_to = 1")
    assert run(mover, 1) == 2


def test_a_row_that_is_updated_and_still_waits_is_not_finished(outbox, start, run):
    outbox.sql("alter table events add updated_at timestamptz")
    outbox.sql(ADD, 1)
    mover = start(done={"sent_at": "now()", "updated_at": "now()"}, where="kind <> 'draft'", **WAIT)
    run(mover, 14)
    outbox.sql("update events set updated_at = now(), kind = 'changed'")
    assert run(mover, 1) == 1


def test_the_wait_reads_no_column_whose_name_the_condition_uses_for_another_table(outbox, start, run):
    outbox.sql("alter table events add secret text; create table switches as select 'on' as secret")
    outbox.sql(ADD, 1)
    with role(outbox.url, "bridge_", "login in role relay_worker") as url:
        name = psycopg.conninfo.conninfo_to_dict(url)["user"]
        outbox.sql(f"""
            grant select (id, kind, key, payload, headers, created_at, sent_at), update (sent_at) on events to {name};
            grant select on switches to {name}
        """)
        mover = start(url, where="exists (select from public.switches where secret = 'on')", **WAIT)
        assert (run(mover, 14), run(mover, 1)) == (0, 1)
        mover.database.close()


def test_a_second_bridge_of_a_table_waits_for_its_own_old_reader(outbox, start, run):
    outbox.sql("insert into relay.source_tables (name, adoption) values ('public.events', 'other_kinds')")
    outbox.sql(ADD, 1)
    mover = start(**WAIT)
    assert (run(mover, 14), run(mover, 1)) == (0, 1)


def test_a_bridge_waits_only_once_and_not_for_another_relay(outbox, start, run):
    outbox.sql(ADD, 1)
    first = start(**WAIT)
    run(first, 10)
    second = start(**WAIT)
    assert (run(second, 1), run(first, 4)) == (0, 1)
    for mover in (second, start(**WAIT)):
        outbox.sql(ADD, 1)
        assert run(mover, 0) == 1


@pytest.mark.parametrize(
    "history",
    [
        "insert into relay.source_tables (name, adoption) values ('public.events', 'events')",
        """insert into relay.cutovers (adoption, share, ledger, finished_at)
           values ('events', 100, gen_random_uuid(), now())""",
    ],
    ids=["a relay of an earlier release", "a finished migration"],
)
def test_a_table_that_a_relay_has_read_is_not_waited_for(outbox, start, run, history):
    outbox.sql(history)
    outbox.sql(ADD, 1)
    assert run(start(**WAIT), 0) == 1


def test_other_adoptions_and_a_capture_trigger_do_not_end_the_wait(outbox, start, run):
    outbox.sql("""
        insert into relay.source_tables (name, adoption) values ('public.mails', 'mails'), ('public.events', '');
        insert into relay.cutovers (adoption, share, ledger) values ('mails', 100, gen_random_uuid())
    """)
    outbox.sql(ADD, 1)
    mover = start(**WAIT)
    assert (run(mover, 14), run(mover, 1)) == (0, 1)


def test_no_row_is_sent_by_both_a_running_poller_and_a_new_relay(outbox):
    """The poller selects, sends and marks, and holds no lock. Its rows have no gaps of several seconds."""
    outbox.sql(TABLE)
    outbox.configure(adopt={"events": ADOPTION | {"takeover_wait": "5s"}})
    stopping = threading.Event()
    polled = []

    def poll():
        with autocommit(outbox.url) as conn:
            while not stopping.is_set():
                conn.execute(ADD, [10])
                ids = [
                    row_id
                    for (row_id,) in conn.execute("select id from events where sent_at is null order by id limit 8")
                ]
                stopping.wait(0.2)
                polled.extend(ids)
                conn.execute("update events set sent_at = now() where id = any (%s)", [ids])

    with ThreadPoolExecutor(1) as pool:
        polling = pool.submit(poll)
        try:
            with outbox.relay() as relay:
                assert relay.ready()
                first_rows = len(polled)
                wait_until(lambda: len(polled) > first_rows + 300, timeout=120)
                assert (outbox.count(), outbox.broker.deliveries()) == (0, [])
                stopping.set()
                polling.result()
                ((rows,),) = outbox.sql("select count(*) from events")
                wait_until(lambda: len(outbox.broker.deliveries()) == rows - len(polled), timeout=120)
        finally:
            stopping.set()
    assert outbox.sql("select from events where sent_at is null") == []


def test_a_drain_waits_and_then_sends(outbox):
    outbox.sql(TABLE)
    outbox.configure(adopt={"events": ADOPTION | {"takeover_wait": "3s"}})
    outbox.sql(ADD, 5)
    done = outbox.run_relay("run", "--drain")
    assert ("bridge_waits" in done.stdout + done.stderr, len(outbox.broker.deliveries())) == (True, 5)
