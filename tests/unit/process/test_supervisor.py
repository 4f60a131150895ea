"""Why a relay does not serve a sink: what it says of itself, and which of two relays that disagree goes first.

In the same way could go: two that each wait for the other, or that both begin at once.
"""

from __future__ import annotations

from typing import Any

import pytest

from relay.config.load import load
from relay.config.settings import SinkSettings
from relay.process.registration import OtherRelay, SinkRegistration
from relay.process.supervisor import STARTING, KnownSink, SinkState, find_conflict, unfit
from relay.process.worker_group import WorkerGroup
from relay.runtime.shutdown import Shutdown
from sinks.memory import MemorySink
from tests.harness.facts import Facts

HERE, THERE = "memory here", "memory there"


def settings(**keys: object) -> SinkSettings:
    sinks = {"main": {"type": "memory", **keys}}
    environment = {"RELAY_DATABASE_URL": "postgresql://nowhere", "RELAY_SINKS": str(sinks).replace("'", '"')}
    return load(None, environment).sinks["main"]


ORDERED = settings(order="key", shards=8)
UNORDERED = settings()


@pytest.mark.parametrize(
    ("sink", "known", "reason"),
    [
        (UNORDERED, KnownSink(0, None), None),
        (UNORDERED, KnownSink(0, "a move"), None),
        (ORDERED, KnownSink(8, None), None),
        (ORDERED, KnownSink(4, None), None),
        (UNORDERED, None, "not in the database ... relay apply"),
        (
            UNORDERED,
            KnownSink(4, None),
            '4 shards ... order = "none"',
        ),
        (
            ORDERED,
            KnownSink(0, None),
            "no order ... relay apply",
        ),
    ],
)
def test_a_sink_fits_the_database_or_not(sink: SinkSettings, known: KnownSink | None, reason: str | None) -> None:
    found = unfit(sink, known)
    assert found == (reason and Facts(reason))


def served(destination: str | None = HERE, *, runs: bool = False, waits: str | None = None) -> SinkState:
    """One that delivers, or would."""
    one = SinkState("main")
    one.destination, one.wait_reason = destination, waits
    if runs:
        one.group = WorkerGroup(str(destination), [], Shutdown(), 30.0)
    return one


@pytest.mark.parametrize(
    ("runs", "other", "waits"),
    [
        # Of two that begin, the one that said so first goes first; at the same moment, the one whose name is lower.
        (False, OtherRelay("main", "b", THERE, 10.0, STARTING), True),
        (False, OtherRelay("main", "b", THERE, 20.0, STARTING), False),
        (False, OtherRelay("main", "b", THERE, 15.0, STARTING), False),
        (False, OtherRelay("main", "A", THERE, 15.0, STARTING), True),
        # One that serves already goes first, whenever it said so.
        (False, OtherRelay("main", "b", THERE, 20.0, None), True),
        (True, OtherRelay("main", "b", THERE, 20.0, None), False),
        (True, OtherRelay("main", "b", THERE, 20.0, STARTING), False),
        (True, OtherRelay("main", "b", THERE, 10.0, None), True),
        # What is agreed on, and other sinks, keep nobody waiting.
        (False, OtherRelay("main", "b", HERE, 10.0, None), False),
        (False, OtherRelay("other", "b", THERE, 10.0, None), False),
    ],
)
def test_one_of_two_relays_that_disagree_waits(runs: bool, other: OtherRelay, waits: bool) -> None:
    found = find_conflict(served(runs=runs), 15.0, "a", [OtherRelay("other", "z", THERE, 1.0, None), other])
    assert (found is not None) is waits
    if found:
        assert found == Facts(f"relay {other.worker} ... {THERE} ... this one ... {HERE}")


def test_one_that_nobody_has_heard_of_yet_waits_for_nobody() -> None:
    assert find_conflict(served(), None, "a", [OtherRelay("main", "b", THERE, 10.0, None)]) is None


def test_what_it_says_of_itself() -> None:
    assert SinkState("main").registration() == SinkRegistration(None, STARTING)
    assert served().registration() == SinkRegistration(HERE, STARTING)
    assert served(waits="another relay").registration() == SinkRegistration(HERE, "another relay")
    running = served(runs=True)
    assert running.registration() == SinkRegistration(HERE, None)
    running.destination = THERE
    running.is_outdated = True
    assert running.registration() == SinkRegistration(HERE, "restarting with changed settings"), (
        "it goes on where it began"
    )
    running.wait_reason = "another relay"
    assert running.registration() == SinkRegistration(HERE, "another relay")


def test_one_that_cannot_be_served_anyway_keeps_nobody_waiting() -> None:
    one = served(waits="it is not in the database")
    one.unfit_reason = "it is not in the database"
    assert one.registration() == SinkRegistration(None, "it is not in the database")


def test_its_settings_say_where_it_delivers(monkeypatch: pytest.MonkeyPatch) -> None:
    closed: list[Any] = []

    def close(sink: MemorySink) -> None:
        closed.append(sink)

    monkeypatch.setattr(MemorySink, "close", close)
    one = SinkState("main")
    one.fail(OSError("it was"))
    one.use(UNORDERED)
    assert (one.settings, one.destination) == (UNORDERED, "sinks.memory.MemorySink")
    assert not one.config_error
    assert len(closed) == 1


def test_a_sink_that_cannot_be_made_is_broken_and_says_no_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    one = SinkState("main")
    one.use(UNORDERED)

    def fail(_: MemorySink) -> str:
        raise OSError("redis://user:secret@there is away")

    monkeypatch.setattr(MemorySink, "fingerprint", fail)
    one.use(ORDERED)
    assert one.settings is None
    assert str(one.config_error).startswith("OSError: redis://user")
    assert "secret" not in str(one.config_error)
