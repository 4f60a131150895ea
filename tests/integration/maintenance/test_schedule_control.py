"""Schedules under an operator's commands, a wrong clock, other rules for a zone, and an old host's `relay apply`."""

import json
import os
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone

import pytest
from psycopg.conninfo import make_conninfo

from relay.admin import schedules
from relay.admin.status import find_problems
from relay.basics.statements import statement
from relay.config import cron
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.maintenance import ticks
from tests.harness.schedules import EACH_SECOND, YEARLY, database, make_due, new_year, store, tick
from tests.servers.base import wait_until

__all__ = ["database"]

WRITTEN_AHEAD = """
update relay.schedules
   set last_tick = date_trunc('second', now()) + %s, next_tick = date_trunc('second', now()) + %s + '1 s'
"""


def command(outbox, *words, code=0, **env):
    done = outbox.run_relay(*words, "--json", **env)
    assert done.returncode == code, done.stderr
    return json.loads(done.stdout)


def test_a_pause_survives_every_apply_fails_no_check_and_is_not_made_up_for(outbox, database):
    store(outbox, report=YEARLY)
    make_due(outbox)
    assert command(outbox, "schedules", "pause", "report", "--reason", "a move")["paused"] == "a move"
    for changed in ({"report": YEARLY | {"cron": "@monthly"}}, {"renamed": YEARLY}):
        store(outbox, **changed)
        make_due(outbox)
        assert (tick(database), find_problems(database)) == (0, [])
    shown = command(outbox, "status")["schedules"]["renamed"]
    assert (shown["paused"], shown["next_tick"]) == ("a move", None)
    assert "a move" in outbox.run_relay("status").stdout
    assert [command(outbox, "schedules", "resume", "renamed")["resumed"] for _ in range(2)] == [True, False]
    assert (tick(database), schedules.read_schedules(database)[0].next_tick) == (0, new_year(outbox, 1))
    audited = outbox.sql("select command, reason from relay.audit where command like '%%schedules%%' order by id")
    assert audited == [("relay schedules pause", "a move"), ("relay schedules resume", None)]
    command(outbox, "schedules", "resume", "report", code=2)


def test_a_removed_schedule_takes_its_pause_along(outbox, database):
    store(outbox, report=YEARLY)
    schedules.pause(database, "report", "a move")
    store(outbox)
    store(outbox, report=YEARLY)
    assert schedules.read_schedules(database)[0].paused is None


def test_running_now_writes_the_message_of_a_tick_and_moves_nothing(outbox, database):
    options = {"payload": [1], "key": "k", "headers": {"a": "b"}, "priority": "high", "max_attempts": 3}
    store(outbox, report=YEARLY | options | {"dedupe_key": "d", "expires_after": "400d"})
    columns = "sink, kind, payload, key, headers - 'relay.tick', priority, max_attempts, dedupe_key, on_duplicate"
    message = f"delete from relay.outbox returning {columns}, expires_at - (headers ->> 'relay.tick')::timestamptz"
    make_due(outbox)
    tick(database)
    of_tick, before = outbox.sql(message), schedules.read_schedules(database)[0].next_tick
    ran = command(outbox, "schedules", "run", "report")
    assert outbox.sql("select message_id::text from relay.outbox") == [(ran["message_id"],)]
    assert command(outbox, "schedules", "run", "report", code=1)["outcome"] == "duplicate"
    assert (outbox.sql(message), schedules.read_schedules(database)[0].next_tick) == (of_tick, before)
    assert outbox.count("command = 'relay schedules run'", table="audit") == 1
    with closing(Database(make_conninfo(outbox.url, options="-c role=relay_operator"))) as operator:
        schedules.pause(operator, "report", "a move")
        assert schedules.run_now(operator, "report").outcome == "written"
        assert schedules.resume(operator, "report")[0] == "a move"
        outbox.sql("delete from relay.routes")
        assert schedules.run_now(operator, "report").outcome == "no_route"


def test_a_running_relay_goes_on_after_the_clock_was_eight_hours_ahead(outbox, database):
    store(outbox, beat=EACH_SECOND)
    with outbox.relay():
        wait_until(outbox.broker.deliveries, timeout=40)
        outbox.sql(WRITTEN_AHEAD, *[timedelta(hours=8)] * 2)
        wanted = len(outbox.broker.deliveries()) + outbox.count() + 2
        wait_until(lambda: len(outbox.broker.deliveries()) >= wanted, timeout=40)


def test_a_small_step_back_repeats_no_tick(outbox, database):
    store(outbox, beat=EACH_SECOND)
    outbox.sql(WRITTEN_AHEAD, *[timedelta(minutes=4)] * 2)
    before = schedules.read_schedules(database)[0].next_tick
    assert (tick(database), schedules.read_schedules(database)[0].next_tick) == (0, before)


def test_a_schedule_that_was_applied_while_the_clock_was_ahead_is_set_back_once(outbox, database):
    store(outbox, report=YEARLY)
    outbox.sql(
        "alter table relay.schedules disable trigger place;"
        "update relay.schedules set moved_at = now() + '1 year', next_tick = next_tick + '1 year';"
        "alter table relay.schedules enable trigger place"
    )
    assert (tick(database), schedules.read_schedules(database)[0].next_tick) == (0, new_year(outbox, 1))
    assert database.query(statement("maintenance/maintenance/next_due"), NO_FLOORS)[0][0] > 0, "relays do not spin"


@pytest.mark.parametrize(("hours", "day"), [(1, 6), (8, 5)])
def test_a_daily_tick_is_written_again_only_if_it_came_hours_early(hours, day):
    last = datetime(2027, 1, 5, 12, tzinfo=UTC)
    found = ticks.position_after_step_back(cron.Timetable("0 12 * * *", "UTC"), last, last - timedelta(hours=hours))
    assert found == last.replace(day=day)


@pytest.mark.parametrize("is_release", [False, True])
def test_a_host_with_other_rules_for_the_zone_does_not_tick_again(outbox, database, monkeypatch, is_release):
    """The host that plans the tick has summer time, and the one that writes it has none."""
    now = outbox.sql("select now()")[0][0].astimezone(summer := timezone(timedelta(hours=2)))
    monkeypatch.setattr(cron, "zone", lambda name: summer)
    store(outbox, report={"cron": f"{now.minute} {now.hour} * * *", "kind": "report"})
    planned = now.replace(second=0, microsecond=0)
    outbox.sql(
        "update relay.schedules set next_tick = %s, next_local = %s",
        planned,
        None if is_release else planned.isoformat(),
    )
    monkeypatch.setattr(cron, "zone", lambda name: timezone(timedelta(hours=1)))
    assert tick(database) == 1
    assert schedules.read_schedules(database)[0].next_tick == planned + timedelta(hours=25)


def test_an_old_host_s_start_undoes_nothing_but_a_rollback_and_an_edit_do(outbox, tmp_path):
    old = 'sinks.main.type = "memory"\nroutes = [{ kind = "*", sink = "main" }]\n'
    old += 'schedules.report = { cron = "@yearly", kind = "report" }\n'
    new = old.replace("@yearly", "@monthly").replace("}]", '}, { kind = "slow.*", sink = "slow" }]')
    new += 'sinks.slow.type = "memory"\nschedules.sweep = { cron = "@yearly", kind = "sweep" }\n'
    for name, text in {"old": old, "new": new}.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
        os.utime(tmp_path / name, (1, 1))

    def apply(name, at_start="1"):
        words = ("apply", "--yes", "--keep-history", "--config", str(tmp_path / name))
        return command(outbox, *words, RELAY_DATABASE_URL=outbox.url, OUTBOX_RELAY_APPLY_UNLESS_REPLACED=at_start)

    def stored():
        return [outbox.count(table=table) for table in ("sinks", "routes", "schedules")]

    apply("old")
    outbox.sql("delete from relay.configurations")  # An earlier release has applied it.
    apply("new")
    assert (apply("old")["replaced"], apply("new")["changes"], stored()) == (True, [], [2, 2, 2])
    apply("old", at_start="")
    assert (apply("new")["replaced"], stored()) == (True, [1, 1, 1])
    (tmp_path / "new").write_text(new, encoding="utf-8")
    apply("new")
    assert stored() == [2, 2, 2]


def test_the_doctor_fails_and_apply_warns_before_the_first_tick(outbox, database):
    outbox.environment["RELAY_SCHEDULES"] = json.dumps({"report": YEARLY | {"key": "k", "timezone": "EST"}})
    applied = outbox.run_relay("apply")
    assert (applied.returncode, applied.stderr.count("schedules.report.")) == (0, 2)
    assert [one["code"] for one in command(outbox, "doctor", code=3)["findings"]].count("schedule_unfit") == 2
