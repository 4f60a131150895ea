"""Backends that outlive their connection: they wait for a standby or a lock, are frozen, or have not noticed."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from relay.database import backends
from relay.database.backends import SPARES, Backends
from relay.database.connection import Database
from relay.database.pool import Pool, PooledDatabase
from relay.delivery.leases import Leases
from relay.errors import DatabaseUnavailable
from relay.maintenance.claim_reaper import GRACE_S, Reaper
from relay.process.worker import new_engine, new_queue
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from sinks.base import DELIVERED
from tests.harness.ordered import ordered_sink
from tests.harness.refusing import Broker
from tests.servers.base import wait_until
from tests.servers.pgbouncer import run_pgbouncer
from tests.servers.proxy import FaultProxy

WRITE = "insert into relay.witnesses (worker) values (gen_random_uuid())"
WAITING = "select pid from pg_stat_activity where datname = current_database() and wait_event = 'SyncRep'"


@pytest.fixture(autouse=True)
def _frequent_checks(monkeypatch):
    monkeypatch.setattr(backends, "CHECK_INTERVAL_S", 0.05)


@pytest.fixture
def stack():
    with ExitStack() as own:
        yield own


@pytest.fixture
def admin(pair):
    with psycopg.connect(pair.primary, autocommit=True, options="-c synchronous_commit=local") as conn:
        yield conn


@pytest.fixture(params=["direct", pytest.param("pooled", marks=pytest.mark.system)])
def url(request, pair, stack):
    if request.param == "direct":
        return pair.primary
    return stack.enter_context(run_pgbouncer("1.26", pair.primary, pool_size=20))[0]


def failure(database, sql=WRITE):
    """The error of a statement; empty if it succeeds."""
    try:
        database.run(sql)
    except DatabaseUnavailable as error:
        return str(error)
    return ""


def test_commits_that_wait_for_a_standby_do_not_pile_up(pair, url, admin, stack):
    shared = Backends()
    ours = [stack.enter_context(closing(Database(url, timeout=0.5, name=name, backends=shared))) for name in "ab"]
    with pair.commits_waiting():
        for database in ours * 5:
            wait_until(lambda database=database: "synchronous standby" in failure(database))
        assert admin.execute(WAITING).rowcount == len(ours)
        assert admin.execute("select from relay.witnesses").rowcount == 0, "nobody sees what the standby lacks"
    for database in ours:
        wait_until(lambda database=database: not failure(database))


def test_frozen_backends_get_successors_only_while_there_are_spares(pair, url, admin, stack):
    ours = stack.enter_context(closing(Database(url, timeout=0.5)))
    frozen = []

    def freeze_one_more():
        with ours.transaction() as conn:
            ((pid,),) = conn.execute("select pg_backend_pid()")
            os.kill(pid, signal.SIGSTOP)
            frozen.append(pid)
            conn.execute("select")

    def is_refused():
        try:
            freeze_one_more()
        except DatabaseUnavailable as error:
            return "has not ended" in str(error) or len(frozen) > 1 + SPARES

    try:
        wait_until(is_refused)
        assert len(frozen) == 1 + SPARES
    finally:
        for pid in frozen:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
    wait_until(lambda: not failure(ours))
    wait_until(lambda: not admin.execute("select from pg_stat_activity where pid = any(%s)", [frozen]).rowcount)


def test_a_lock_collects_no_backends(url, pair, admin, stack):
    ours = stack.enter_context(closing(Database(url, timeout=0.3)))
    with psycopg.connect(pair.primary) as holder:
        holder.execute("lock table relay.witnesses")
        assert all(failure(ours) for _ in range(3))
        waiting = "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
        wait_until(lambda: not admin.execute(waiting).rowcount)
    wait_until(lambda: not failure(ours))


@pytest.mark.parametrize("options", ["", "-c role=relay_worker"], ids=["as it logged in", "as another role"])
def test_a_backend_that_has_not_noticed_the_loss_is_terminated(pair, admin, stack, options):
    role = f"login_{admin.info.dbname}"
    admin.execute(f"create role {role} login in role relay_worker")
    stack.callback(admin.execute, f"drop role {role}")
    firewall = stack.enter_context(FaultProxy.before(pair.primary))
    urls = [firewall.url(pair.primary)]
    ours = stack.enter_context(
        closing(Database(lambda: make_conninfo(urls[-1], user=role, options=options), timeout=1))
    )
    wait_until(lambda: not failure(ours))
    pid = ours.connection().info.backend_pid
    firewall.stall()
    urls.append(pair.primary)
    assert failure(ours)
    wait_until(lambda: not failure(ours))
    wait_until(lambda: not admin.execute("select from pg_stat_activity where pid = %s", [pid]).rowcount)


def test_a_commit_that_waits_on_the_former_primary_does_not_keep_it_from_another_server(pair, stack):
    urls = [pair.primary]
    ours = stack.enter_context(closing(Database(lambda: urls[-1], timeout=0.5)))
    with pair.commits_waiting():
        wait_until(lambda: "synchronous standby" in failure(ours))
        urls.append(pair.standby)
        wait_until(lambda: not failure(ours, "select"))


def cancel_the_wait(admin):
    wait_until(lambda: admin.execute(WAITING).rowcount)
    admin.execute(f"select pg_cancel_backend(pid) from ({WAITING}) waiting")


@pytest.mark.parametrize("order", ["none", "key"])
def test_a_cancelled_wait_is_not_taken_for_a_replicated_commit(pair, url, admin, stack, order):
    """Otherwise a relay would send what a failover can take back, or delete a fence record that it needs again."""
    admin.execute(f"alter database {admin.info.dbname} set client_min_messages = error")
    sink = ordered_sink(pair.primary, order=order)
    sink.insert("a")
    queue = stack.enter_context(closing(new_queue(Database(url), sink.settings, "worker")))
    claim = queue.claim(1)
    sink.insert("b")
    settlement = queue.decide(claim, [DELIVERED])
    with ThreadPoolExecutor() as pool, pair.commits_waiting():
        # The second try of the settle finds that the first has committed, and must still wait for the standby.
        for work in [lambda: queue.settle(claim, settlement)] * 2 + [lambda: queue.claim(1)]:
            running = pool.submit(work)
            cancel_the_wait(admin)
            with pytest.raises(DatabaseUnavailable):
                running.result(60)
    queue.settle(claim, settlement)
    assert sink.sql("select key from relay.outbox") == [("b",)]


@pytest.mark.parametrize("order", ["none", "key"])
def test_a_claim_that_commits_late_is_released_although_the_pool_has_other_connections(pair, url, admin, stack, order):
    """On another connection, the worker would find nothing to release. The reaper would then count an attempt."""
    sink, shared, broker = ordered_sink(pair.primary, order=order), Backends(), Broker()
    pool = Pool(lambda: Database(url, timeout=1, backends=shared, is_shared=True), 3)
    ours, *others = [stack.enter_context(closing(PooledDatabase(pool, name, name, 1))) for name in "abcd"]
    queue = new_queue(ours, sink.settings, "worker")
    engine = new_engine(queue, broker, leases=Leases(), shutdown=Shutdown(), metrics=Metrics())
    stack.callback(engine.close)
    for other in others:
        wait_until(lambda other=other: not failure(other, "select"))
    ids = sink.insert("a")
    with pair.commits_waiting():
        wait_until(lambda: engine.run_once() and admin.execute(WAITING).rowcount, what="a claim that waits")
        (sharer,) = (other for other in others if other.last is ours.last)
        taken = pool.take(sharer)
        engine.run_once()
        pool.release(sharer, taken)
    wait_until(lambda: engine.run_once() == 0.0, what="the next claim")
    assert [(one.id, one.attempts) for batch in broker.batches for one in batch.messages] == [(*ids, 1)]


def test_after_an_outage_a_worker_can_end_its_expired_claim_before_the_reaper(relay_database_url, stack):
    sink = ordered_sink(relay_database_url)
    sink.insert("a")
    queue = stack.enter_context(closing(new_queue(Database(sink.url), sink.settings, "worker")))
    database = stack.enter_context(closing(Database(sink.url)))
    reaper = Reaper(database, Metrics())
    reaper.run()
    queue.claim(1)
    sink.sql("update relay.claims set locked_until = now() - interval '10 minutes'")
    database.close()
    assert reaper.run() == (0, GRACE_S)
    database.close()
    assert reaper.run().freed == 1, "a connection that keeps breaking does not stop the reaping"
