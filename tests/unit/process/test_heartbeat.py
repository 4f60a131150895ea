"""When heartbeats come, and what each answer of the database does to a lease. A real database is asked by
`tests/integration/process/test_heartbeat.py`.

In the same way could go: an answer for one lease that counts for another, a failure that is remembered for ever, a
claim that is locked at that moment and held for lost.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from unittest.mock import patch
from uuid import UUID, uuid4

import pytest
from structlog.testing import capture_logs

from relay.claims.claim import Claim
from relay.database.connection import Database
from relay.delivery.leases import Heartbeat, Lease, Leases
from relay.errors import DatabaseUnavailable
from relay.runtime.shutdown import Shutdown


class Clock(Shutdown):
    """Its waits take no real time. Ends after so many seconds."""

    def __init__(self, seconds: float) -> None:
        super().__init__()
        self.now = 0.0
        self._end = seconds

    def monotonic(self) -> float:
        return self.now

    def wait_for_abort(self, seconds: float | None = None) -> bool:
        self.now += seconds or 0
        return self.now > self._end


class Answers(Database):
    """Is never opened. Fails as it is told; then says of each claim in `known` whether it was renewed."""

    closed = False

    def __init__(self, *failures: bool) -> None:
        super().__init__("")
        self.failures = list(failures)
        self.asked: list[tuple[list[UUID], float]] = []
        self.known: dict[UUID, bool] = {}

    def query(self, sql, params):
        self.asked.append((params["tokens"], params["lease"]))
        if self.failures and self.failures.pop(0):
            raise DatabaseUnavailable("it is away")
        return [(token, self.known[token]) for token in params["tokens"] if token in self.known]

    def close(self) -> None:
        self.closed = True


def claim() -> Claim:
    return Claim(uuid4(), "main", rows=[], messages=[], claimed_us=0)


def nearly_over() -> Lease:
    """One that runs out in a minute, of an hour."""
    return Lease(claim(), 3600.0, time.monotonic() - 3540)


def beats(database: Answers, clock: Clock, shortest: Callable[[], float] = lambda: 30.0) -> list[float]:
    """The times at which a claim is renewed."""
    times, leases, query = [], Leases(), database.query

    def noted(sql, params):
        times.append(clock.now)
        database.closed = False
        return query(sql, params)

    with (
        patch("relay.delivery.leases.time", clock),
        patch.object(database, "query", noted),
        leases.renewing(claim(), 30.0, 0.0),
    ):
        Heartbeat(database, leases, shortest, clock).run()
    return times


@pytest.mark.parametrize(
    ("failures", "times"), [((), [10, 20, 30]), ((True,), [10, 15, 25]), ((True, True), [10, 15, 20, 30])]
)
def test_it_comes_every_third_of_a_lease_and_twice_as_often_after_a_failure(
    failures: Sequence[bool], times: list[int]
) -> None:
    database = Answers(*failures)
    with capture_logs() as said:
        assert beats(database, Clock(30)) == times
    assert database.closed
    assert len(said) == (1 if failures else 0), "one line for one trouble"


def test_a_graceful_stop_ends_no_heartbeat() -> None:
    clock = Clock(20)
    clock.stop()
    assert beats(Answers(), clock) == [10, 20]


def test_a_shorter_lease_of_a_reload_counts_at_once() -> None:
    clock = Clock(7)
    assert beats(Answers(), clock, lambda: 3600.0 if clock.now < 5 else 3.0) == [5, 6, 7]


def test_the_time_out_follows_the_shortest_lease() -> None:
    database, lease = Answers(), 3600.0
    heartbeat = Heartbeat(database, Leases(), lambda: lease, Shutdown())
    heartbeat.beat()
    assert (database.timeout, database.closed) == (30.0, False)
    lease = 3.0
    heartbeat.beat()
    assert (database.timeout, database.closed) == (1.0, True), "the server's time-out is set at connect"


def test_leases_of_one_length_are_asked_about_together() -> None:
    leases, database = Leases(), Answers()
    first, second, other = claim(), claim(), claim()
    now = time.monotonic()
    with leases.renewing(first, 30.0, now), leases.renewing(other, 5.0, now), leases.renewing(second, 30.0, now):
        Heartbeat(database, leases, lambda: 5.0, Shutdown()).beat()
    assert database.asked == [([first.token, second.token], 30.0), ([other.token], 5.0)]
    assert leases.active() == []


@pytest.mark.parametrize(
    ("answer", "lost_now", "lost_later"), [(True, False, False), (False, False, True), (None, True, True)]
)
def test_only_what_was_renewed_lives_longer(answer: bool | None, lost_now: bool, lost_later: bool) -> None:
    """What is locked at that moment is neither renewed nor lost: its time goes on."""
    leases, database, ours = Leases(), Answers(), nearly_over()
    if answer is not None:
        database.known = {ours.claim.token: answer}
    with leases.renewing(ours.claim, 3600.0, time.monotonic() - 3540) as lease:
        Heartbeat(database, leases, lambda: 3600.0, Shutdown()).beat()
        assert lease.lost() is lost_now
        remaining = lease._valid_until - time.monotonic()
        assert (remaining < 100) is lost_later


def test_a_database_that_is_away_loses_nothing() -> None:
    leases, database = Leases(), Answers(True)
    with leases.renewing(claim(), 30.0, time.monotonic()) as lease:
        Heartbeat(database, leases, lambda: 30.0, Shutdown()).beat()
        assert not lease.lost()
