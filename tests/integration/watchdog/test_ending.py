"""Which sessions the rules choose, and that each is ended once, in the transaction that was seen, with its row."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from structlog.testing import capture_logs

from relay.config.watchdog import WatchdogSettings
from relay.database.connection import Database
from relay.database.horizon import NO_STANDBY, PRIMARY, holders
from relay.runtime.shutdown import Shutdown
from relay.watchdog.loop import run_watchdog
from relay.watchdog.rules import Overdue, Stopwatch
from relay.watchdog.termination import end_session
from relay.watchdog.watchdog import Watchdog
from tests.integration.watchdog.conftest import AT_ONCE, SNAPSHOT, WRITE, Scene, is_alive, outcomes, pid_of
from tests.servers.base import free_port

SECRET = "4111-1111-1111"


def seen(scene: Scene, pid: int, **rule: str) -> Overdue:
    """The session as a look finds it now."""
    look = scene.watchdog(AT_ONCE | rule, dry_run=True).check()
    (late,) = (verdict.overdue for verdict in look.decisions if verdict.overdue.session.pid == pid)
    return late


def test_a_dry_run_is_the_default_and_reports_a_session_once(scene: Scene) -> None:
    holder = scene.session()
    watchdog = Watchdog(WatchdogSettings.model_validate({"rules": [AT_ONCE]}), scene.database(), {})
    with capture_logs() as events:
        assert outcomes(watchdog) == outcomes(watchdog) == {pid_of(holder): "would end"}
    assert [event["code"] for event in events if event["role"]] == ["session_would_end"]
    assert is_alive(holder)
    assert scene.audited() == []


def test_sessions_of_both_servers_are_ended_logged_and_audited_without_their_queries(scene: Scene) -> None:
    hostile = "x'); drop role\n\"%s€"
    scene.role(hostile)
    sessions = [
        scene.session(hostile, f"{WRITE}, '{SECRET}'", application_name="writer"),
        scene.session("app", f"{SNAPSHOT}, '{SECRET}'", standby=True, application_name="report"),
    ]
    pids = [pid_of(session) for session in sessions]
    with capture_logs() as events:
        assert outcomes(scene.watchdog()) == dict.fromkeys(pids, "ended")
    assert not any(map(is_alive, sessions))
    wanted = [(PRIMARY, pids[0], scene.name(hostile), "writer"), ("replica", pids[1], scene.name("app"), "report")]
    for rows in (scene.audited(), [event for event in events if event["code"] == "session_ended"]):
        assert [(row["server"], row["pid"], row["role"], row["application"]) for row in rows] == wanted
    assert SECRET not in str([events, scene.admin.execute("select * from relay.audit").fetchall()])


def test_the_first_rule_that_matches_decides(scene: Scene) -> None:
    scene.role("other")
    stay = [
        scene.session(application_name="web [nightly]"),
        scene.session(application_name="worker"),
        scene.session("other", application_name="web"),
        scene.session(sql="begin; select 1", application_name="web without a snapshot"),
    ]
    elsewhere = scene.session(sql=WRITE, application_name="web", dbname="postgres")
    idle, failed = scene.session(application_name="web 1"), scene.session(sql=WRITE, application_name="web 2")
    with suppress(psycopg.DataError):
        failed.execute("savepoint s; select 1 / 0")
    web = {**AT_ONCE, "role": "app_*", "application": "w?b*"}
    nightly = {"application": "* [nightly]", "limit": "1h"}

    assert outcomes(scene.watchdog(web | {"state": "active"})) == {}
    wanted = {pid_of(idle): "ended", pid_of(failed): "ended"}
    assert outcomes(scene.watchdog(nightly, web | {"state": "idle in transaction"})) == wanted
    assert outcomes(scene.watchdog(web | {"database": "post*"})) == {pid_of(elsewhere): "ended"}
    assert all(map(is_alive, stay))
    assert [row["rule"] for row in scene.audited()] == [1, 1, 0]


def test_a_busy_reader_is_ended_only_if_it_keeps_one_snapshot(scene: Scene) -> None:
    keeps, renews = scene.session(), scene.session(sql="begin")
    now = 0.0
    watchdog = scene.watchdog({"limit": "1h"}, clock=lambda: now)

    def work() -> None:
        scene.pair.advance()
        keeps.execute("select 1")
        renews.execute("close all; declare c cursor for select 1")

    work()
    assert outcomes(watchdog) == {}
    held = {one.pid: (seconds, one.seconds or 0) for one, seconds in Stopwatch(float).read(holders(scene.database()))}
    assert held[pid_of(renews)][0] < held[pid_of(renews)][1], "the age of its transaction is not that of its snapshot"
    work()
    now = 3601.0
    assert outcomes(watchdog) == {pid_of(keeps): "ended"}
    assert is_alive(renews)


@pytest.mark.parametrize("standby", [False, True])
def test_a_session_that_changed_since_the_look_stays(scene: Scene, standby: bool) -> None:
    # It keeps the oldest id the same: only their start tells the transactions apart.
    scene.session("postgres", WRITE)
    scene.admin.execute("create table newer ()")
    scene.pair.catch_up()
    holder, other = scene.session(standby=standby, application_name="a"), scene.session(standby=standby)
    primary = scene.database()
    server = scene.database(standby=True) if standby else primary

    late = seen(scene, pid_of(holder))
    assert not end_session(primary, server, late._replace(session=late.session._replace(pid=pid_of(other))))
    holder.execute(f"commit; {SNAPSHOT}")
    assert not end_session(primary, server, late)
    late = seen(scene, pid_of(holder), application="a")
    holder.execute("set application_name = 'b'")
    assert not end_session(primary, server, late)

    assert is_alive(holder)
    assert is_alive(other)
    assert scene.audited() == []
    assert end_session(primary, server, seen(scene, pid_of(holder)))


@pytest.mark.parametrize("standby", [False, True])
def test_several_watchdogs_end_a_session_once(scene: Scene, standby: bool) -> None:
    pid = pid_of(scene.session(standby=standby))
    watchdogs = [scene.watchdog(AT_ONCE | {"role": "app_*"}) for _ in range(3)]
    # Frozen, it stays in pg_stat_activity after the signal: each watchdog finds it.
    os.kill(pid, signal.SIGSTOP)
    try:
        with ThreadPoolExecutor(3) as pool:
            found = [*pool.map(outcomes, watchdogs), outcomes(watchdogs[0])]
    finally:
        os.kill(pid, signal.SIGCONT)
    assert sorted(one[pid] for one in found) == ["ended", *["the audit log has its end already"] * 3]
    assert len(scene.audited()) == 1


def test_no_session_is_ended_without_its_row(scene: Scene) -> None:
    sessions = [scene.session(), scene.session(standby=True)]
    scene.admin.execute("alter table relay.audit add check (false)")
    assert list(scene.watchdog().check().failures) == [PRIMARY, "replica"]
    assert all(map(is_alive, sessions))


def test_missing_rights_are_named(scene: Scene) -> None:
    scene.role("plain", "in role relay_worker")
    scene.role("viewer", "in role relay_worker, pg_read_all_stats")
    holder = scene.session()
    assert "grant pg_read_all_stats, pg_signal_backend" in scene.watchdog(role="plain").check().failures[PRIMARY]
    assert "grant pg_signal_backend" in scene.watchdog(role="viewer").check().failures[PRIMARY]
    assert outcomes(scene.watchdog(role="viewer", dry_run=True)) == {pid_of(holder): "would end"}


def test_a_standby_that_fails_does_not_stop_the_others(scene: Scene) -> None:
    pid = pid_of(scene.session(standby=True))
    away = Database(make_conninfo(scene.pair.standby, port=free_port()))
    standbys = {"away": away, "promoted": scene.database(), "replica": scene.database(standby=True)}
    look = Watchdog(scene.watchdog().settings, scene.database(), standbys).check()
    assert list(look.failures) == ["away", "promoted"]
    assert look.failures["promoted"] == NO_STANDBY
    assert [late.session.pid for late, action, _ in look.decisions if action == "ended"] == [pid]


def test_the_loop_logs_a_failure_once_and_its_end(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = scene.role("plain", "in role relay_worker")
    watchdog, stopping = Watchdog(scene.watchdog().settings, scene.database("plain"), {}), Shutdown()
    grant = f"grant pg_read_all_stats, pg_signal_backend to {plain}".encode()
    between_looks = iter([lambda: None, lambda: scene.admin.execute(grant), stopping.stop])
    monkeypatch.setattr(stopping, "wait", lambda _: next(between_looks)())
    with capture_logs() as events:
        run_watchdog(watchdog, stopping)
    codes = [event["code"] for event in events if event["code"].startswith("watchdog")]
    assert codes == ["watchdog_started", "watchdog_failed", "watchdog_recovered"]
