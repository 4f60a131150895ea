"""When heartbeats come, and what each answer of the database does to a lease. A real database is asked by
`tests/integration/process/test_heartbeat.py`.

In the same way could go: an answer for one lease that counts for another, a failure that is remembered for ever, a
claim that is locked at that moment and held for lost.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from uuid import UUID, uuid4

import pytest
from structlog.testing import capture_logs

from relay.claims.claim import Claim
from relay.database.connection import Database
from relay.errors import DatabaseUnavailable
from relay.process.leases import Heartbeat, Lease, Leases
from relay.process.stopping import Stopping
from relay.process.store import Store


class Rounds(Stopping):
    """Ends after so many waits, and notes them."""

    def __init__(self, rounds: int) -> None:
        super().__init__()
        self.waits: list[float | None] = []
        self._rounds = rounds

    def wait_forced(self, seconds: float | None = None) -> bool:
        self.waits.append(seconds)
        return len(self.waits) > self._rounds


class Connection(Database):
    """Is never opened; notes that it was closed."""

    closed = False

    def close(self) -> None:
        self.closed = True


class Answers(Store):
    """Fails as it is told; then says of each claim in `known` whether it was renewed."""

    def __init__(self, *failures: bool) -> None:
        self.connection = Connection("")
        super().__init__(self.connection)
        self.failures = list(failures)
        self.asked: list[tuple[list[UUID], float]] = []
        self.known: dict[UUID, bool] = {}

    def extend_claims(self, tokens: Sequence[UUID], lease: float) -> Mapping[UUID, bool]:
        self.asked.append((list(tokens), lease))
        if self.failures and self.failures.pop(0):
            raise DatabaseUnavailable("it is away")
        return {token: self.known[token] for token in tokens if token in self.known}


def claim() -> Claim:
    return Claim(uuid4(), "main", rows=[], messages=[], claimed_us=0)


def nearly_over() -> Lease:
    """One that runs out in a minute, of an hour."""
    return Lease(claim(), 3600.0, time.monotonic() - 3540)


@pytest.mark.parametrize(
    ("failures", "parts"),
    [((), [3, 3, 3, 3]), ((True,), [3, 6, 3, 3]), ((True, True), [3, 6, 6, 3])],
)
def test_it_comes_every_third_of_a_lease_and_twice_as_often_after_a_failure(
    failures: Sequence[bool], parts: list[int]
) -> None:
    leases, stopping, store = Leases(), Rounds(3), Answers(*failures)
    with leases.holding(claim(), 30.0, time.monotonic()):
        with capture_logs() as said:
            Heartbeat(store, leases, lambda: 30.0, stopping).run()
    assert stopping.waits == [30.0 / part for part in parts]
    assert len(store.asked) == 3
    assert store.connection.closed
    assert len(said) == (1 if failures else 0), "one line for one trouble"


def test_a_graceful_stop_ends_no_heartbeat() -> None:
    stopping = Rounds(2)
    stopping.stop()
    Heartbeat(Answers(), Leases(), lambda: 30.0, stopping).run()
    assert len(stopping.waits) == 3


def test_leases_of_one_length_are_asked_about_together() -> None:
    leases, store = Leases(), Answers()
    first, second, other = claim(), claim(), claim()
    now = time.monotonic()
    with leases.holding(first, 30.0, now), leases.holding(other, 5.0, now), leases.holding(second, 30.0, now):
        Heartbeat(store, leases, lambda: 5.0, Stopping()).beat()
    assert store.asked == [([first.token, second.token], 30.0), ([other.token], 5.0)]
    assert leases.held() == []


@pytest.mark.parametrize(
    ("answer", "lost_now", "lost_later"), [(True, False, False), (False, False, True), (None, True, True)]
)
def test_only_what_was_renewed_lives_longer(answer: bool | None, lost_now: bool, lost_later: bool) -> None:
    """What is locked at that moment is neither renewed nor lost: its time goes on."""
    leases, store, ours = Leases(), Answers(), nearly_over()
    if answer is not None:
        store.known = {ours.claim.token: answer}
    with leases.holding(ours.claim, 3600.0, time.monotonic() - 3540) as lease:
        Heartbeat(store, leases, lambda: 3600.0, Stopping()).beat()
        assert lease.lost() is lost_now
        remaining = lease._valid_until - time.monotonic()
        assert (remaining < 100) is lost_later


def test_a_database_that_is_away_loses_nothing() -> None:
    leases, store = Leases(), Answers(True)
    with leases.holding(claim(), 30.0, time.monotonic()) as lease:
        Heartbeat(store, leases, lambda: 30.0, Stopping()).beat()
        assert not lease.lost()
