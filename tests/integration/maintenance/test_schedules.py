"""Schedules: `relay apply` stores them, and relays write each tick once."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import timedelta
from itertools import pairwise
from threading import Barrier

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from structlog.testing import capture_logs

from relay.admin.apply import apply
from relay.admin.schedules import read_schedules
from relay.admin.status import find_problems
from relay.basics.statements import statement
from relay.config.load import load
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.maintenance import ticks
from tests.harness.schedules import EACH_SECOND, YEARLY, database, make_due, new_year, store, tick
from tests.servers.base import wait_until

__all__ = ["database"]  # fixtures

RECORD_TICKS = """
create table public.ticks (schedule text, tick timestamptz, written_at timestamptz);
create function public.record() returns trigger language plpgsql security definer as $$
begin
  insert into public.ticks
  values (new.headers ->> 'relay.schedule', (new.headers ->> 'relay.tick')::timestamptz, clock_timestamp());
  return null;
end $$;
create trigger record after insert on relay.outbox for each row execute function public.record()
"""


def assert_each_second_once(outbox):
    written = outbox.sql("select tick, written_at from public.ticks order by tick")
    assert {later - earlier for (earlier, _), (later, _) in pairwise(written)} == {timedelta(seconds=1)}
    assert all(tick <= written_at for tick, written_at in written)


def test_a_tick_is_a_message_with_all_options_for_each_sink_of_its_routes(outbox, database):
    outbox.configure({"a": {}, "b": {}}, routes=[{"kind": "*", "sink": name} for name in "ab"])
    message = {"payload": {"z": 1, "a": "é"}, "key": "k", "headers": {"tenant": "t"}, "priority": "high"}
    options = {"max_attempts": 3, "dedupe_key": "d", "expires_after": "400d", "timezone": "asia/tokyo"}
    store(outbox, full=YEARLY | message | options, plain=YEARLY | {"sink": "b"})
    assert tick(database) == 0
    make_due(outbox)
    assert (tick(database), tick(database)) == (2, 0)
    columns = "sink, kind, payload::text, key, headers, priority, max_attempts, dedupe_key, expires_at"
    a, b, plain = outbox.sql(f"select {columns} from relay.outbox order by key, sink")
    full, _ = read_schedules(database)
    local = f"{full.last_tick.year + 1}-01-01T00:00:00+09:00"
    headers = {"tenant": "t", "relay.schedule": "full", "relay.tick": local}
    expected = ("report", '{"z": 1, "a": "é"}', "k", headers, "high", 3, "d", full.last_tick + timedelta(days=400))
    assert (a, b) == (("a", *expected), ("b", *expected))
    headers = {"relay.schedule": "plain", "relay.tick": new_year(outbox).isoformat()}
    assert plain == ("b", "report", "{}", None, headers, None, None, None, None)


def test_of_missed_ticks_the_latest_is_written(outbox, database):
    store(outbox, report=YEARLY)
    make_due(outbox, years=5)
    assert any('schedule "report"' in problem for problem in find_problems(database))
    with capture_logs() as events:
        tick(database)
    assert outbox.sql("select headers ->> 'relay.tick' from relay.outbox") == [(new_year(outbox).isoformat(),)]
    assert [event["code"] for event in events] == ["ticks_missed", "schedule_ticked"]
    assert read_schedules(database)[0].next_tick == new_year(outbox, 1)
    assert find_problems(database) == []


def test_a_drain_delivers_a_due_tick_unless_it_has_expired(outbox, database):
    store(outbox, report=YEARLY, late=YEARLY | {"kind": "late", "expires_after": "1ms"})
    make_due(outbox)
    assert outbox.run_relay("run", "--drain").returncode == 0
    assert [one.kind for one in outbox.broker.deliveries()] == ["report"]
    assert outbox.sql("select kind, expired from relay.dead") == [("late", True)]


def test_relays_that_look_at_the_same_moment_write_a_tick_once(outbox, database):
    store(outbox, **{f"report-{n}": YEARLY for n in range(ticks.MAX_SCHEDULES)})
    make_due(outbox)
    barrier = Barrier(4)

    def relay(_):
        with closing(Database(outbox.url)) as own:
            own.connection()
            barrier.wait()
            return tick(own)

    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(relay, range(4))) == outbox.count() == ticks.MAX_SCHEDULES


def test_each_tick_is_written_once_while_relays_die_and_the_schedule_changes(outbox, database):
    outbox.sql(RECORD_TICKS)

    def more_ticks():
        wanted = outbox.sql("select count(*) from public.ticks")[0][0] + 2
        wait_until(lambda: outbox.sql("select count(*) from public.ticks")[0][0] >= wanted, timeout=40)

    with ExitStack() as stack:
        # Neither knows the schedule from its own configuration.
        first, second = (stack.enter_context(outbox.relay()) for _ in range(2))
        store(outbox, beat=EACH_SECOND)
        more_ticks()
        first.kill()
        outbox.end_sessions()
        store(outbox, renamed=EACH_SECOND)
        more_ticks()
        second.kill()
        store(outbox, renamed=EACH_SECOND | {"timezone": "Asia/Tokyo", "payload": [1]})
        stack.enter_context(outbox.relay())
        more_ticks()
        store(outbox)
        wait_until(lambda: "[1]" in [one.data for one in outbox.broker.deliveries()], timeout=40)
    assert_each_second_once(outbox)
    assert outbox.count(table="schedules") == 0


@pytest.mark.parametrize(
    ("changed", "is_written"),
    [
        ({"report": YEARLY | {"payload": [1]}}, True),
        ({"report": YEARLY | {"cron": "0 0 1 JAN *"}}, True),
        ({"renamed": YEARLY}, True),
        ({"other": YEARLY | {"kind": "other"}}, False),
        ({}, False),
    ],
)
def test_an_apply_keeps_a_due_tick_of_the_same_schedule_and_repeats_none(outbox, database, changed, is_written):
    store(outbox, report=YEARLY)
    make_due(outbox)
    store(outbox, **changed)
    assert not store(outbox, **changed)
    assert tick(database) == is_written
    store(outbox, report=YEARLY)
    assert tick(database) == 0


def test_a_relay_that_read_a_schedule_before_an_apply_writes_nothing(outbox, database, monkeypatch):
    store(outbox, report=YEARLY)
    make_due(outbox)
    due_ticks = ticks.due_ticks

    def with_an_apply(*arguments):
        store(outbox, report=YEARLY | {"cron": "@monthly"})
        return due_ticks(*arguments)

    monkeypatch.setattr(ticks, "due_ticks", with_an_apply)
    assert tick(database) == 0
    assert tick(database) == 1
    assert 0 < read_schedules(database)[0].due_in_seconds <= 31 * 86400


@pytest.mark.parametrize(("more", "left"), [({}, ["first"]), ({"on_duplicate": "replace"}, ["second"])])
def test_a_dedupe_key_keeps_ticks_from_piling_up(outbox, database, more, left):
    for payload in ("first", "second"):
        store(outbox, report=YEARLY | {"dedupe_key": "report", "payload": payload, **more})
        make_due(outbox)
        tick(database)
    assert [payload for (payload,) in outbox.sql("select payload from relay.outbox")] == left
    assert read_schedules(database)[0].due_in_seconds > 0


def test_schedules_that_cannot_be_written_stop_no_other_and_are_reported(outbox, database):
    outbox.configure(routes=[{"kind": "report*", "sink": "main"}])
    broken = {
        "locked": YEARLY | {"dedupe_key": "taken"},
        "no-route": YEARLY | {"kind": "other"},
        "refused": YEARLY | {"kind": "report.refused", "payload": "a secret"},
        "zone": YEARLY,
    }
    store(outbox, **broken, sound=YEARLY)
    outbox.sql("alter table relay.outbox add constraint own check (kind <> 'report.refused' or payload::text::int > 0)")
    outbox.sql("update relay.schedules set timezone = 'Mars/Olympus' where name = 'zone'")
    make_due(outbox)
    with psycopg.connect(outbox.url) as writer, capture_logs() as events:
        writer.execute("select relay.enqueue('report', '{}', dedupe_key => 'taken')")
        assert tick(database) == 1
        outbox.sql("update relay.schedules set retry_at = now() where error is not null")
        assert tick(database) == 0
        writer.rollback()
    assert sorted(event["schedule"] for event in events if event["code"] == "schedule_failed") == [*broken]
    assert database.query(statement("maintenance/maintenance/next_due"), dict(NO_FLOORS))[0][0] > 0, (
        "relays do not spin"
    )
    checked = outbox.run_relay("status", "--check")
    assert checked.returncode == 3
    assert [name for name in [*broken, "sound"] if f'schedule "{name}"' in checked.stderr] == [*broken]
    assert "a secret" not in f"{events}{checked.stdout}{checked.stderr}"

    outbox.sql("alter table relay.outbox drop constraint own; update relay.schedules set retry_at = null")
    outbox.environment["RELAY_ROUTES"] = json.dumps([{"kind": "*", "sink": "main"}])
    store(outbox, **broken, sound=YEARLY)
    assert tick(database) == len(broken)
    assert find_problems(database) == []


def test_apply_shows_its_plan_and_status_the_next_tick(outbox, database):
    def command(*words, **schedules):
        return outbox.run_relay(*words, RELAY_SCHEDULES=json.dumps(schedules))

    report = YEARLY | {"payload": "a secret", "headers": {"token": "a secret"}}
    planned = command("apply", "--dry-run", "--json", report=report).stdout
    fields = {"cron": "0 0 1 1 *", "timezone": "UTC", "kind": "report"}
    assert json.loads(planned)["changes"] == [{"change": "+", "name": "report", **fields}]
    assert outbox.count(table="schedules") == 0
    assert command("apply", report=report).stdout.startswith("+ schedule report: ")

    shown = json.loads(command("status", "--json").stdout)["schedules"]["report"]
    next_tick = f"{new_year(outbox, 1):%Y-%m-%dT%H:%M:%SZ}"
    assert shown.pop("due_in_seconds") > 0
    assert shown == fields | {
        "next_tick": next_tick,
        "last_tick": None,
        "error": None,
        "paused": None,
        "paused_seconds": None,
    }
    assert next_tick in command("status").stdout

    changed = command("apply", report=report | {"payload": "a secret too"}).stdout
    assert changed.startswith("~ schedule report: ")
    assert "payload" in changed
    assert "a secret" not in changed
    assert "schedule report" in command("doctor").stdout
    assert command("apply").returncode != 0, "a removal needs a confirmation"
    assert command("apply", "--yes").stdout.startswith("- schedule report: ")
    assert outbox.count(table="schedules") == 0


def test_a_worker_applies_and_ticks_and_an_operator_sees_no_payload(outbox, database):
    def connect(role):
        return closing(Database(make_conninfo(outbox.url, options=f"-c role={role}")))

    outbox.environment["RELAY_SCHEDULES"] = json.dumps({"report": YEARLY | {"dedupe_key": "report"}})
    with connect("relay_worker") as worker, connect("relay_operator") as operator:
        apply(worker, load(None, outbox.environment))
        make_due(outbox)
        assert tick(worker) == 1
        assert read_schedules(operator)[0].last_tick == new_year(outbox)
    assert outbox.sql("select has_column_privilege('relay_operator', 'relay.schedules', 'payload', 'select')") == [
        (False,)
    ]


def test_an_idle_relay_reads_no_more_with_many_schedules(outbox, database):
    def pages():
        ((plan,),) = database.query(
            f"explain (analyze, buffers, format json) {statement('maintenance/maintenance/next_due')}", dict(NO_FLOORS)
        )
        counts = json.loads(plan)[0]["Plan"]
        return counts["Shared Hit Blocks"] + counts["Shared Read Blocks"]

    store(outbox, report=YEARLY)
    few = pages()
    outbox.sql(
        "insert into relay.schedules (name, cron, timezone, kind, payload, headers, priority, next_tick)"
        " select n, cron, timezone, kind, payload, headers, priority, next_tick"
        " from relay.schedules, generate_series(1, 5000) n"
    )
    assert pages() <= few + 10, "two indexes are deeper, and the table has 70 pages"


def test_the_next_tick_does_not_depend_on_how_the_database_prints_floats(outbox):
    outbox.configure()
    outbox.url = make_conninfo(outbox.url, options="-c extra_float_digits=-15")
    for kind in ("new", "changed"):
        store(outbox, beat={**EACH_SECOND, "kind": kind})
        assert outbox.count("next_tick between now() - '1 hour'::interval and now() + '1 hour'", table="schedules") == 1
