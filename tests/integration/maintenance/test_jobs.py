"""The periodic jobs and their scheduler, round by round on a real database."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from typing import Any
from unittest.mock import patch

import psycopg
import pytest
from structlog.testing import capture_logs

from relay.admin.apply import apply
from relay.adopt.adoptions import Adoptions
from relay.claims.queue import SharedState
from relay.config.load import load
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.errors import ActionRequired, DatabaseTooSlow, DatabaseUnavailable
from relay.maintenance import holds, promoter, rerouting
from relay.maintenance.floors import Floors
from relay.maintenance.job import Result
from relay.maintenance.rerouting import Rerouting
from relay.process import maintenance
from relay.process.context import Context
from relay.process.drain import Drain, is_drained
from relay.process.maintenance import Maintenance
from relay.process.registration import Registrar, SinkRegistration, other_relays
from relay.process.sleep import WatchMode
from relay.process.supervisor import KnownSink, Supervisor
from relay.process.watches import Watches
from relay.process.worker import new_queue
from relay.runtime.shutdown import Shutdown

MEMORY = {"type": "memory"}
ROUTES = [{"kind": "*", "sink": "main"}]


class Looking(Supervisor):
    """A supervisor of one sink, which starts no worker."""

    def __init__(self) -> None:
        self.waits: str | None = None
        self.looks = 0
        self._stored_sinks = dict.fromkeys(("main", "elsewhere"), KnownSink(0, None))

    def registrations(self) -> dict[str, SinkRegistration]:
        return {"main": SinkRegistration("there", self.waits)}

    def reconcile(self, register: Callable[[], Mapping[str, float]], known=None) -> None:
        self.looks += 1
        assert set(register()) == {"main"}


class Relay:
    """One relay's maintenance, with its inputs and the number of its wake-ups."""

    def __init__(self, url: str, **sink: Any) -> None:
        environment = {
            "RELAY_DATABASE_URL": url,
            "RELAY_SINKS": json.dumps({"main": {**MEMORY, **sink}}),
            "RELAY_ROUTES": json.dumps(ROUTES),
        }
        self.settings = load(None, environment)
        with closing(Database(url)) as database:
            apply(database, self.settings)
        self.url = url
        self.database = Database(url)
        self.looking, self.context = Looking(), Context(self.settings)
        self.stopping, self.metrics = self.context.shutdown, self.context.metrics
        self.woken = 0
        self.idle = False
        self.context.relay_name = "me"
        self.shared = self.context.sinks["main"] = SharedState(self.settings.sinks["main"])
        adoptions = Adoptions(self.settings, lambda _, **__: self.database, self.stopping.wait, self._wake)
        self.registrar = Registrar(
            self.context,
            self.database,
            adoptions,
            sinks=self.looking.registrations,
            watches=lambda: {"main": WatchMode.LISTENS if self.idle else WatchMode.POLLS},
            wake=self._wake,
        )
        watches = Watches(dict, self.looking.is_in_database)
        watches.wake_all = self._wake
        self.scheduler = Maintenance(self.context, self.database, self.looking, self.registrar, watches)

    def _wake(self) -> None:
        self.woken += 1

    def tick(self, *due: str) -> float:
        """One round, in which the reaper and these jobs are due, whatever their intervals."""
        for name in ("poll", "reaper", *due):
            self.scheduler.jobs[name].timer.restart(0)
        return self.scheduler.run_round()

    def sql(self, text: str, *parameters: Any) -> list[tuple[Any, ...]]:
        with psycopg.connect(self.url, autocommit=True) as connection:
            cursor = connection.execute(text.encode(), parameters or None)
            return cursor.fetchall() if cursor.description else []

    def insert(self, count: int = 1, **columns: str) -> None:
        values = {"kind": "'made'", "payload": "'1'", **columns}
        names, marks = ", ".join(values), ", ".join(values.values())
        self.sql(f"insert into relay.outbox ({names}) select {marks} from generate_series(1, {count})")

    def count(self, where: str, table: str = "outbox") -> int:
        number: int = self.sql(f"select count(*) from relay.{table} where {where}")[0][0]
        return number

    def seen(self) -> list[tuple[Any, ...]]:
        return self.sql("select seen_at, idle_until, circuits, sinks -> 'main' ->> 'waits' from relay.relays")


@pytest.fixture
def relay(relay_database_url: str) -> Iterator[Relay]:
    one = Relay(relay_database_url)
    one.tick()
    one.woken = 0
    yield one
    one.database.close()


def test_a_round_with_nothing_to_do(relay: Relay) -> None:
    wait = relay.tick()
    assert 0.8 * maintenance.MAX_WAIT_S <= wait <= maintenance.MAX_WAIT_S
    assert relay.woken == 0


def test_due_messages_are_promoted_although_the_check_for_them_fails(relay):
    relay.insert(1, run_at="now() + interval '1 hour'")
    relay.sql("update relay.outbox set run_at = now()")
    with patch("relay.maintenance.next_due.statement", return_value="select 1 / 0"):
        relay.tick()
    assert relay.count("run_at is null") == 1


@pytest.mark.parametrize("flood", [4000, pytest.param(100_000, marks=pytest.mark.long)])
def test_a_flood_of_due_messages_delays_no_other_sink(relay, flood):
    relay.sql("insert into relay.sinks (name, paused_at, paused_reason) values ('flooded', now(), 'a test')")
    later = "now() + interval '1 hour'"
    relay.insert(flood // 2, sink="'flooded'", run_at=later)
    relay.insert(1, run_at=later)
    relay.insert(1, run_at=later, last_error="'refused'")
    relay.insert(flood // 2, sink="'flooded'", run_at=later)
    relay.insert(1, kind="'late'", expires_at="now()")
    relay.sql("update relay.outbox set run_at = run_at - interval '1 hour'")
    relay.sql(
        "insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)"
        " values (gen_random_uuid(), 'main', 'gone', now(), now(), '{}')"
    )
    relay.tick("expiry")
    assert relay.count("sink = 'main' and run_at is null") == 2
    assert (relay.count("expired", "dead"), relay.count("true", "claims")) == (1, 0)
    assert relay.count("run_at is not null") > flood // 2


def test_what_is_due_becomes_ready_and_wakes_the_workers(relay: Relay) -> None:
    relay.insert(5, run_at="now() + interval '1 hour'")
    relay.sql("update relay.outbox set run_at = now() - interval '1 second' where id % 5 < 3")
    relay.sql("update relay.outbox set run_at = 'infinity' where id % 5 = 3")
    relay.tick()
    assert relay.woken == 1
    assert relay.count("run_at is null and due_at is not null") == 3
    assert relay.count("run_at is not null") == 2


def test_it_comes_again_when_the_next_message_is_due(relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "MAX_WAIT_S", 1000.0)
    monkeypatch.setattr(Floors, "params", property(lambda _: NO_FLOORS, lambda *_: None), raising=False)
    relay.insert(1, run_at="now() + interval '400 seconds'")
    assert 300 < relay.tick() < 400
    relay.sql("update relay.outbox set run_at = now() + interval '1 hour'")
    assert 800 <= relay.tick() <= 1000


def test_a_burst_of_due_messages_leaves_each_round_to_all_jobs(relay, monkeypatch):
    monkeypatch.setattr(promoter, "MAX_MESSAGES", 10)
    monkeypatch.setattr(promoter, "EXTRA_MESSAGES_PER_SINK", 0)
    relay.insert(25, run_at="now() + interval '1 hour'")
    relay.sql("update relay.outbox set run_at = now() - interval '1 second'")
    for rounds, ready in enumerate((10, 20), start=1):
        assert relay.tick("supervisor") == maintenance.MIN_WAIT_S
        assert (relay.count("run_at is null"), relay.woken, relay.looking.looks) == (ready, rounds, 1 + rounds)
    relay.tick()
    assert relay.count("run_at is null") == 25
    assert relay.tick() > 0.5


FAILURE_CODES = {
    "ledger_retention": "ledger_upkeep_failed",
    "history_retention": "history_upkeep_failed",
    **dict.fromkeys(("holds", "expiry", "withdrawals"), "waiting_upkeep_failed"),
}


@pytest.mark.parametrize("error", [ActionRequired("permission denied"), DatabaseTooSlow("slow"), KeyError("secret")])
def test_a_job_that_fails_stops_no_other(relay, error):
    jobs = relay.scheduler.jobs
    for name, failing in jobs.items():
        with ExitStack() as stack, capture_logs() as events:
            runs = [stack.enter_context(patch.object(one.job, "run", return_value=Result())) for one in jobs.values()]
            failing.job.run.side_effect = error
            relay.tick(*jobs)
            assert failing.backoff.failures == 1
            relay.tick(*jobs)
        assert {run.call_count for run in runs} == {2}
        assert [event["code"] for event in events] == [FAILURE_CODES.get(name, "maintenance_failed")]
        assert "secret" not in str(events)


def test_registration_and_reloads_go_on_between_jobs_that_wait_for_a_locked_table(relay, monkeypatch):
    monkeypatch.setattr(maintenance, "SLOW_RUN_S", 0.0)
    jobs, looks = relay.scheduler.jobs, []

    def time_out():
        looks.append(relay.looking.looks)
        jobs["supervisor"].timer.restart(0)
        raise DatabaseTooSlow("canceling statement")

    for name in ("expiry", "promoter", "next_due"):
        monkeypatch.setattr(jobs[name].job, "run", time_out)
    relay.tick("expiry")
    assert looks == [1, 2, 3]
    assert jobs["promoter"].outage == "canceling statement"


def test_many_ended_holds_are_worked_off_at_once_but_locked_ones_make_no_hot_loop(monkeypatch):
    ended = list(range(2 * holds.MAX_HOLDS + 10))
    monkeypatch.setattr(holds, "ended_holds", lambda _: list(ended))
    monkeypatch.setattr(holds, "release_hold", lambda *_: 0)
    job = holds.HoldRelease(None)
    assert [job.run().next_run_s for _ in range(2)] == [0, None]
    monkeypatch.setattr(holds, "release_hold", lambda _, hold: ended.remove(hold) or 0)
    job = holds.HoldRelease(None)
    assert ([job.run().next_run_s for _ in range(3)], ended) == ([0, 0, None], [])


def test_an_outage_ends_the_round_at_its_first_job(relay):
    with patch.object(relay.database, "connection", side_effect=DatabaseUnavailable("away")) as connect:
        with capture_logs() as events, pytest.raises(DatabaseUnavailable):
            relay.tick(*relay.scheduler.jobs)
    assert (connect.call_count, events) == (2, [])


def test_expired_messages_are_counted_under_the_name_of_any_applied_sink(relay):
    for sink in ("main", "elsewhere", "mistyped"):
        relay.insert(1, sink=f"'{sink}'", expires_at="now() + interval '1 hour'")
    relay.sql("update relay.outbox set expires_at = now()")
    relay.tick("expiry")
    for label in ("main", "elsewhere", "(unknown)"):
        labels = {"sink": label, "outcome": "expired"}
        assert relay.metrics.registry.get_sample_value("relay_messages_total", labels) == 1


def test_a_stop_ends_a_round(relay: Relay) -> None:
    relay.insert(25, run_at="now() + interval '1 hour'")
    relay.sql("update relay.outbox set run_at = now() - interval '1 second'")
    relay.stopping.stop()
    relay.tick()
    assert relay.count("run_at is null") == 0


def test_as_many_freed_as_promoted_wake_the_workers(relay: Relay) -> None:
    relay.insert()
    with closing(Database(relay.url)) as database:
        assert new_queue(database, relay.settings.sinks["main"], "worker").claim(1000)
    relay.sql("update relay.claims set locked_until = now() - interval '1 second'")
    relay.insert(1, run_at="now() + interval '1 hour'")
    relay.sql("update relay.outbox set run_at = now() where run_at is not null")
    relay.tick()
    assert relay.woken == 1
    assert (relay.count("true", "claims"), relay.count("run_at is not null")) == (0, 0)


@pytest.mark.parametrize("order", ["none", "key"])
def test_claims_that_ran_out_are_freed(relay_database_url: str, order: str) -> None:
    relay = Relay(relay_database_url, order=order, **({"shards": 1000} if order == "key" else {}))
    relay.tick()
    relay.woken = 0
    sink = relay.settings.sinks["main"]
    with closing(Database(relay_database_url)) as database:
        for number in range(3):
            relay.insert(2, key=f"'{number}'")
            claim = new_queue(database, sink, f"worker {number}").claim(1000)
            assert claim
            assert len(claim.messages) == 2
    relay.sql("update relay.claims set locked_until = now() - interval '1 second' where worker <> 'worker 2'")
    with capture_logs() as said:
        relay.tick()
    assert sorted((event["code"], event["count"], event["owner"]) for event in said) == [
        ("claim_reaped", 2, "worker 0"),
        ("claim_reaped", 2, "worker 1"),
    ]
    assert relay.woken == 1
    assert relay.sql("select worker from relay.claims") == [("worker 2",)]
    assert relay.count("deaths = 1 and cardinality(prior_tokens) = 1 and attempts = 1") == 4
    assert relay.count("failed_attempts #>> '{0,failure,error}' = last_error") == 4
    assert relay.metrics.registry.get_sample_value("relay_reaped_total", {"sink": "main"}) == 4
    relay.database.close()


def test_a_claim_that_its_owner_settles_at_that_moment_is_left_alone(relay: Relay) -> None:
    relay.insert()
    with closing(Database(relay.url)) as database, psycopg.connect(relay.url) as settling:
        assert new_queue(database, relay.settings.sinks["main"], "worker").claim(1000)
        relay.sql("update relay.claims set locked_until = now() - interval '1 second'")
        settling.execute("select from relay.claims for update")
        relay.tick()
        assert relay.count("true", "claims") == 1
        settling.rollback()
    relay.tick()
    assert relay.count("true", "claims") == 0


def test_it_says_that_it_is_there_when_that_is_due_or_has_changed(relay: Relay) -> None:
    def says() -> bool:
        before = relay.seen()
        relay.tick()
        return bool(relay.seen()[0][0] != before[0][0])

    assert not says(), "it was said a moment ago"
    relay.shared.circuit.failed("it is down")
    assert says()
    assert relay.seen()[0][2] == {"main": "it is down"}
    relay.looking.waits = "another relay"
    assert says()
    assert relay.seen()[0][3] == "another relay"
    relay.database.close()
    assert says() or says(), "its session is another: said at once, or once it has one"
    assert not says()
    relay.registrar._renew_timer.restart(0)
    assert says()


def test_writers_are_told_to_notify_while_it_is_idle(relay: Relay) -> None:
    """And it looks once more: what committed before they could see it was not announced."""
    assert relay.seen()[0][1] is None
    relay.idle = True
    relay.tick()
    assert relay.woken == 1
    assert (
        relay.count("idle_until between seen_at + interval '10 seconds' and now() + interval '30 seconds'", "relays")
        == 1
    )
    relay.idle = False
    relay.tick()
    assert relay.seen()[0][1] is None
    assert relay.woken == 2, "its workers must poll now"


def test_it_says_since_when_a_sink_is_delivered_there(relay: Relay) -> None:
    since = relay.registrar.register()
    assert set(since) == {"main"}
    assert since["main"] > 0
    relay.shared.circuit.failed("changed")
    assert relay.registrar.register() == since
    assert relay.registrar._registered_since == since


def test_the_sinks_are_looked_at_now_and_then(relay: Relay) -> None:
    looks = relay.looking.looks
    assert looks == 1
    relay.tick()
    assert relay.looking.looks == looks
    relay.tick("supervisor")
    assert relay.looking.looks == looks + 1


class Failing(Shutdown):
    """Notes the waits; ends after so many."""

    def __init__(self, rounds: int) -> None:
        super().__init__()
        self.waits: list[float | None] = []
        self._rounds = rounds

    def wait(self, seconds: float | None = None) -> bool:
        self.waits.append(seconds)
        if len(self.waits) == self._rounds:
            self.stop()
        return self.is_set()


def test_a_round_that_fails_is_followed_by_others(relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    """It says so once, waits longer each time, and begins anew with the next success."""
    stopping = Failing(7)
    relay.scheduler._shutdown = stopping
    outcomes = [False, False, False, False, True, False, True]

    def tick() -> float:
        if outcomes.pop(0):
            return 0.123
        raise DatabaseUnavailable("it is away")

    monkeypatch.setattr(relay.scheduler, "run_round", tick)
    with capture_logs() as said:
        relay.scheduler.run()
    assert [event["code"] for event in said] == ["maintenance_failed"] * 2
    # 0.2, 0.4, 0.8, 1.6 s, with jitter down to the half.
    for wait, longest in zip(stopping.waits, (0.2, 0.4, 0.8, 1.6, 0.123, 0.2, 0.123), strict=True):
        assert wait is not None
        assert longest / 2 <= wait <= longest
    assert relay.seen() == [], "it said goodbye"
    before = relay.database.connections
    relay.database.query("select 1")
    assert relay.database.connections == before + 1, "it had closed its connection"


def test_a_goodbye_that_cannot_be_said_ends_nothing(relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise DatabaseUnavailable("it is away")

    monkeypatch.setattr(relay.database, "run", fail)
    relay.stopping.stop()
    with capture_logs() as said:
        relay.scheduler.run()
    assert [event["code"] for event in said] == ["deregister_failed"]
    assert len(relay.seen()) == 1


def test_a_goodbye_takes_along_who_is_long_gone(relay: Relay) -> None:
    relay.sql(
        "insert into relay.relays (worker, seen_at) values ('gone', now() - interval '6 minutes'),"
        " ('there', now() - interval '4 minutes')"
    )
    relay.registrar.deregister()
    assert relay.sql("select worker from relay.relays") == [("there",)]


def test_messages_without_a_route_are_looked_at_part_by_part(relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    """From the beginning again and again, and not more often than makes sense."""
    monkeypatch.setattr(rerouting, "MAX_MESSAGES", 10)
    relay.sql("delete from relay.routes")
    relay.insert(15, kind="'nobody'")
    relay.insert(6)
    relay.insert(2, dedupe_key="'d' || generate_series")
    relay.sql("insert into relay.routes (kind, sink) values ('made', 'main')")
    with closing(Database(relay.url)) as database:
        job = Rerouting(database)
        with capture_logs() as said:
            assert [job.run().freed for _ in range(4)] == [0, 5, 3, 0]
        assert [(event["code"], event["count"]) for event in said] == [
            ("messages_without_route", 10),
            ("messages_routed", 5),
            ("messages_routed", 3),
        ]
        relay.insert(1, sink="'unrouted'")
        assert [job.run().freed, job.run().freed] == [1, 0]
        assert [8 <= job.run().next_run_s <= 12 for _ in range(3)] == [True] * 3
    assert relay.count("sink = 'main'") == 9
    assert relay.count("sink = 'unrouted'") == 15


def test_late_messages_are_routed_without_pauses_also_behind_others(relay, monkeypatch):
    monkeypatch.setattr(rerouting, "MAX_MESSAGES", 10)
    relay.sql("update relay.routes set kind = 'made'")
    relay.insert(35, kind="'nobody'")
    relay.insert(1, dedupe_key="'taken'")
    job = Rerouting(relay.database)
    assert job.run().next_run_s >= 8
    relay.insert(50, sink="'unrouted'")
    relay.insert(1, sink="'unrouted'", dedupe_key="'taken'")
    assert any(job.run().next_run_s for _ in range(20))
    assert relay.count("sink = 'main'") == 51
    assert all(job.run().next_run_s >= 8 for _ in range(10)), "the duplicate that stays causes no further hurry"


def test_what_got_a_route_wakes_the_workers(relay: Relay) -> None:
    relay.insert(1, sink="'unrouted'")
    relay.tick("rerouting")
    assert relay.woken == 1
    assert relay.count("sink = 'main'") == 1


LATER = "insert into relay.outbox (kind, payload, run_at) values ('made', '1', now() + interval '1 hour')"
DRAINED = {
    "another sink's": ("insert into relay.outbox (kind, payload, sink) values ('made', '1', 'other')", True),
    "later": (LATER, True),
    "behind a stuck key": (f"{LATER}; update relay.outbox set run_at = 'infinity'", True),
    "ready": ("insert into relay.outbox (kind, payload) values ('made', '1')", False),
    "due": (f"{LATER}; update relay.outbox set run_at = now()", False),
    "parked": (f"{LATER}; update relay.outbox set run_at = 'infinity', destination = 'there'", False),
    "claimed": (
        "insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)"
        " values (gen_random_uuid(), 'main', 'w', now(), now(), '{1}')",
        False,
    ),
}


@pytest.mark.parametrize("what", list(DRAINED))
def test_a_queue_is_drained_when_nothing_is_due_claimed_or_parked(relay: Relay, what: str) -> None:
    statement, drained = DRAINED[what]
    assert is_drained(relay.database, ["main"])
    relay.sql(statement)
    assert is_drained(relay.database, ["main"]) is drained
    assert is_drained(relay.database, ["none"])
    drain = Drain(relay.database, ["main"])
    with capture_logs() as said:
        assert drain.is_done() is drained
    assert said == []


def test_draining_says_once_what_a_person_has_to_end(relay: Relay) -> None:
    relay.insert()
    relay.sql("insert into relay.sinks (name, paused_at, paused_reason) values ('other', now(), 'not ours')")
    relay.sql("update relay.sinks set paused_at = now(), paused_reason = 'a move' where name = 'main'")
    relay.insert(1, sink="'other'")
    relay.sql("update relay.outbox set run_at = 'infinity', destination = 'orders'")
    relay.insert()
    for sink, name in (("main", "orders"), ("main", "nothing waits"), ("other", "orders")):
        relay.sql(
            "insert into relay.destinations (sink, destination, reason, failures, retry_at)"
            " values (%s, %s, 'away', 1, now())",
            sink,
            name,
        )
    drain = Drain(relay.database, ["main"])
    with capture_logs() as said:
        assert not drain.is_done()
        assert not drain.is_done()
    assert [(event["code"], event["sink"], event["reason"]) for event in said] == [
        ("drain_waits_for_sink", "main", "a move"),
        ("drain_waits_for_destination", "main", "away"),
    ]
    assert (said[1]["name"], said[1]["waiting"]) == ("orders", 1)


def test_a_database_that_is_away_ends_no_drain(relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> bool:
        raise DatabaseUnavailable("it is away")

    monkeypatch.setattr(relay.database, "query", fail)
    assert not Drain(relay.database, ["main"]).is_done()


def test_what_others_say_is_heard_for_half_a_minute(relay: Relay) -> None:
    said = '{"main": {"destination": "there", "since": 5, "waits": null}, "odd": {"destination": null, "since": 1}}'
    relay.sql("insert into relay.relays (worker, sinks) values ('another', %s::jsonb)", said)
    relay.sql(
        "insert into relay.relays (worker, sinks, seen_at) values ('gone', %s::jsonb, now() - interval '31 seconds')",
        said,
    )
    assert other_relays(relay.database, "me") == [("main", "another", "there", 5.0, None, False)]
    assert {rival.worker for rival in other_relays(relay.database, "another")} == {"me"}
