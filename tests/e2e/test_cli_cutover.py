"""`relay cutover`: jobs of a native table move to a sink by share, come back, and none runs on both sides or on none.

Procrastinate stands for all libraries: the contract suite moves jobs of each by share, and back.
"""

from __future__ import annotations

import json
import signal
import subprocess
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.harness.cutover import OPEN_GATES, Cutover
from tests.harness.facts import Facts
from tests.harness.outbox import Outbox
from tests.integration.adopt import procrastinate
from tests.servers.base import wait_until

ADOPT = {"jobs": {"library": "procrastinate", "sink": "main", "ahead": 500}}


@pytest.fixture
def queue(outbox: Outbox) -> Outbox:
    """An adopted queue with a cut-over that asks for little."""
    procrastinate.create(outbox.url)
    outbox.configure(adopt=ADOPT, cutover={"jobs": OPEN_GATES}, backoff={"base": "50ms", "max": "100ms"})
    outbox.broker.script()
    return outbox


def run(outbox: Outbox, *arguments: str, code: int = 0) -> str:
    done = outbox.run_relay("cutover", *arguments)
    assert done.returncode == code, done.stderr
    return done.stdout if code == 0 else done.stderr


def status(outbox: Outbox) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(run(outbox, "status", "jobs", "--json"))
    return found


def todo(outbox: Outbox) -> int:
    count: int = outbox.sql("select count(*) from procrastinate_jobs where status = 'todo'")[0][0]
    return count


def sent(outbox: Outbox) -> list[int]:
    return [json.loads(one.data)["number"] for one in outbox.broker.deliveries()]


def test_jobs_move_by_share_and_come_back(queue: Outbox, tmp_path: Path) -> None:
    queue.configure(adopt=ADOPT, cutover={"jobs": OPEN_GATES})
    procrastinate.defer(queue.url, 200)
    run(queue, "start", "jobs")
    with queue.relay():
        run(queue, "set", "jobs", "30")
        wait_until(lambda: len(sent(queue)) > 30)
        queue.wait_until_empty()
        wait_until(lambda: status(queue)["native"]["due"] == 200 - len(sent(queue)))
        some = sent(queue)
        assert 30 < len(some) < 90
        wait_until(lambda: run(queue, "status", "jobs") == Facts("below 100 ... 500 jobs"))
        queue.broker.script(batch="unavailable")
        run(queue, "set", "jobs", "100")
        wait_until(lambda: todo(queue) == 0)
        before = status(queue)
        assert (before["share"], before["relay"]["waiting"]) == (100, 200 - len(some))
        done = json.loads(run(queue, "rollback", "jobs", "--yes", "--json"))
        assert done == {"back": 200 - len(some), "refused": {}, "sent": 0, "dead": 0}
        assert todo(queue) == 200 - len(some)
        queue.broker.script()
        with procrastinate.worker(queue.url, tmp_path):
            wait_until(lambda: todo(queue) == 0)
            wait_until(lambda: len(procrastinate.ran(queue.url)) == 200 - len(some))
        assert sent(queue) == some
    assert sorted([*some, *procrastinate.ran(queue.url)]) == list(range(1, 201))
    steps = [(step["step"], step["share"]) for step in status(queue)["log"]]
    assert steps == [("rollback", 0), ("set", 100), ("set", 30), ("start", 0)]


def test_nothing_moves_before_it_is_started(queue: Outbox) -> None:
    procrastinate.defer(queue.url, 10)
    with queue.relay():
        wait_until(lambda: '"share": 0' in queue.run_relay("status", "--json").stdout)
        assert todo(queue) == 10
        assert "run: relay cutover start jobs" in run(queue, "set", "jobs", "10", code=1)
        run(queue, "start", "jobs")
        assert "has been started already" in run(queue, "start", "jobs", code=1)
        run(queue, "set", "jobs", "100")
        wait_until(lambda: todo(queue) == 0)


def test_it_is_finished_once_its_gates_hold(queue: Outbox) -> None:
    run(queue, "start", "jobs")
    told = run(queue, "finish", "jobs", code=3)
    assert "share: relays take 0 % of the jobs" in told
    run(queue, "set", "jobs", "100")
    procrastinate.defer(queue.url, 1)
    assert run(queue, "finish", "jobs", code=3) == Facts("native: 1 job")
    with queue.relay():
        wait_until(lambda: todo(queue) == 0)
        run(queue, "finish", "jobs")
        procrastinate.defer(queue.url, 5, first=2)
        wait_until(lambda: len(sent(queue)) == 6)
    assert queue.sql("select 1 from relay.outbox") == []
    assert "run: relay cutover start jobs" in run(queue, "rollback", "jobs", "--yes", code=1)


def test_who_still_uses_the_native_table_is_shown(queue: Outbox, tmp_path: Path) -> None:
    queue.configure(adopt=ADOPT, cutover={"jobs": {}})
    run(queue, "start", "jobs")
    with (
        queue.relay(),
        procrastinate.worker(queue.url, tmp_path),
        psycopg.connect(queue.url, autocommit=True, application_name="shop") as shop,
    ):
        shop.execute("insert into procrastinate_jobs (queue_name, task_name) values ('other', 'app.send')")
        wait_until(lambda: queue.sql("select 1 from relay.native_sessions where application = 'shop' and writes"))
        found = queue.run_relay("cutover", "leaks", "jobs")
        assert found.returncode == 3
        assert found.stderr.splitlines() == [Facts('jobs table ... "jobs" ... used')]
        assert "postgres  shop" in found.stdout
        assert "existing worker 1 is alive" in found.stdout
        run(queue, "set", "jobs", "100")
        told = run(queue, "finish", "jobs", code=3)
        assert "quiet: only relays have been seen" in told
        assert told == Facts("deployed: ... connections")
        run(queue, "pause", "jobs")
        assert "relays take 0 % since" in run(queue, "status", "jobs")


def test_use_of_a_child_table_is_a_leak(outbox: Outbox) -> None:
    cutover = Cutover(outbox, {})
    outbox.sql("create table child () inherits (jobs)")
    before = json.loads(outbox.run_relay("cutover", "leaks", "jobs", "--json").stdout)
    outbox.sql("insert into child (id, kind, payload) values (1, 'Send', '[]'); select pg_stat_force_next_flush()")
    assert before["inserted_at"] is None
    assert "new jobs were last written there" in cutover("leaks", code=3)
    with psycopg.connect(outbox.url, application_name="shop") as shop:
        shop.execute("update child set kind = 'Other'")
        assert "postgres  shop" in cutover("leaks", code=3)


def test_reset_of_the_statistics_hides_no_later_insert(outbox: Outbox) -> None:
    cutover = Cutover(outbox, {})
    insert = "insert into jobs (kind, payload) select 'Send', '[]' from generate_series(1, {}); "
    insert += "select pg_stat_force_next_flush()"
    outbox.sql(insert.format(100))
    outbox.run_relay("cutover", "leaks", "jobs")
    outbox.sql("update relay.cutovers set inserted_at = null; select pg_stat_reset()")
    outbox.sql(insert.format(1))
    assert "new jobs were last written there" in cutover("leaks", code=3)


def test_rollback_does_not_depend_on_what_relays_say_of_themselves(outbox: Outbox) -> None:
    cutover = Cutover(outbox, {})
    outbox.sql("""insert into relay.relays (worker, adoptions) values ('odd', '{"jobs": {"shared_rate": 1.5}}')""")
    assert "take no more jobs" in cutover("rollback", "--yes")


def test_what_has_no_cutover_is_told(queue: Outbox) -> None:
    assert run(queue, "start", "job", code=2) == Facts('"jobs" ... got "job"')
    queue.configure(adopt={"jobs": {"library": "procrastinate"}})
    assert "adopt.jobs.sink: expected a configured sink" in run(queue, "start", "jobs", code=2)


def test_what_may_have_been_sent_is_not_put_back(queue: Outbox) -> None:
    """Nor what its table no longer takes. A rollback that is killed while it waits is run again."""
    queue.broker.script(each=30)
    procrastinate.defer(queue.url, 30)
    queue.sql("update procrastinate_jobs set queueing_lock = 'report' where (args ->> 'number')::int = 30")
    run(queue, "start", "jobs")
    run(queue, "set", "jobs", "100")
    with queue.relay() as relay:
        wait_until(lambda: todo(queue) == 0 and queue.count(table="claims"))
        relay.signal(signal.SIGSTOP)
        held = queue.sql("select sum(cardinality(ids)) from relay.claims")[0][0]
        assert 0 < held < 30
        with pytest.raises(subprocess.TimeoutExpired):
            queue.run_relay("cutover", "rollback", "jobs", "--yes", timeout=1.5)
        relay.kill()
    queue.expire_claims()
    queue.sql(
        "insert into procrastinate_jobs (queue_name, task_name, queueing_lock) values ('default', 'app.new', 'report')"
    )
    told = run(queue, "rollback", "jobs", "--yes")
    assert f"{30 - held - 1} jobs went back" in told
    assert told == Facts("1 job ... not go back ... procrastinate_jobs_queueing_lock_idx_v1")
    assert f"{held + 1} messages stay, and are sent" in told
    queue.broker.script()
    with queue.relay():
        queue.wait_until_empty()
    native = queue.sql("select (args ->> 'number')::int from procrastinate_jobs where status = 'todo' and args <> '{}'")
    assert sorted([*sent(queue), *(number for (number,) in native)]) == list(range(1, 31))


def test_the_status_of_all_cut_overs_and_steps_in_json(queue: Outbox) -> None:
    def document(*arguments):
        return json.loads(run(queue, *arguments, "--json"))

    assert run(queue, "status").splitlines() == [Facts("jobs: not started ... relay cutover start jobs")]
    assert document("start", "jobs") == {"adoption": "jobs", "share": 0}
    assert document("shadow", "jobs", "--off") == {"adoption": "jobs", "shadow": False, "discarded": 0}
    assert document("set", "jobs", "10") == {"adoption": "jobs", "share": 10}
    assert [(one["adoption"], one["share"]) for one in document("status")["cutovers"]] == [("jobs", 10)]
    queue.sql("insert into relay.cutovers (adoption, share, ledger) values ('gone', 0, gen_random_uuid())")
    done = queue.run_relay("cutover", "status")
    assert done.stdout.startswith("cut-over jobs: relays take 10 %")
    assert (done.returncode, "gone: expected a configured adoption" in done.stderr) == (1, True)
