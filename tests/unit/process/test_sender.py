"""What a sink raises or answers, and what its sender makes of it for the circuit; nothing waits.

In the same way could go: a sink that answers after its lease, one that fails while it is closed.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from uuid import uuid4

import pytest
from structlog.testing import capture_logs

from relay.claims.claim import Claim
from relay.claims.outages.circuit import PROBE_MESSAGES, Circuit
from relay.claims.queue import SharedState
from relay.config.load import load
from relay.config.settings import SinkSettings
from relay.delivery.leases import Lease
from relay.delivery.sender import Sender
from relay.errors import RelayError
from relay.runtime.shutdown import Shutdown
from sinks.base import DELIVERED, Batch, Outcome, Retry, Sink, SinkConfig, SinkOptions, SinkUnavailable


class Broker(Sink):
    """Does what it is told, call by call: an exception is raised, a function called first, anything else answered."""

    def __init__(self, *answers: object, opening: Sequence[BaseException | None] = (), fenced: bool = True) -> None:
        super().__init__(SinkConfig("main", SinkOptions()))
        self.fenced = fenced
        self.answers = list(answers)
        self.opening = list(opening)
        self.did: list[str] = []

    def open(self) -> None:
        self.did.append("open")
        error = self.opening.pop(0) if self.opening else None
        if error is not None:
            raise error

    def ask(self) -> bool:
        return bool(self._next("ask"))

    def send(self, batch: Batch) -> Sequence[Outcome]:
        answer = self._next("send")
        return answer if isinstance(answer, list) else [DELIVERED] * len(batch.messages)

    def close(self) -> None:
        self.did.append("close")

    def _next(self, what: str) -> object:
        self.did.append(what)
        answer = self.answers.pop(0)
        if callable(answer):
            answer = answer()
        if isinstance(answer, BaseException):
            raise answer
        return answer


class Ending(Shutdown):
    """Waits for nothing, and notes for how long it should have."""

    def __init__(self) -> None:
        super().__init__()
        self.waits: list[float | None] = []

    def wait(self, seconds: float | None = None) -> bool:
        self.waits.append(seconds)
        return self.is_set()


@pytest.fixture
def settings() -> SinkSettings:
    environment = {"RELAY_DATABASE_URL": "postgresql://nowhere", "RELAY_SINKS": '{"main": {"type": "memory"}}'}
    return load(None, environment).sinks["main"]


@pytest.fixture
def lease() -> Lease:
    claim = Claim(uuid4(), "main", rows=[], messages=[], claimed_us=0)
    return Lease(claim, 60.0, time.monotonic())


Make = Callable[..., Sender]
BATCH = Batch(uuid4(), [], 0)
DOWN = SinkUnavailable("it is down", unknown=False)
SILENT = SinkUnavailable("no answer", unknown=True)


def sender(settings: SinkSettings, broker: Broker, stopping: Shutdown | None = None) -> tuple[Sender, Circuit]:
    shared = SharedState(settings)
    return Sender(shared, broker, stopping or Ending()), shared.circuit


def test_it_is_opened_once_and_before_anything_is_claimed(settings: SinkSettings, lease: Lease) -> None:
    broker = Broker(None, None, None)
    one, _ = sender(settings, broker)
    assert one.allowance() == settings.batch_messages
    assert one.allowance() == settings.batch_messages
    assert one.send(BATCH, lease) == ([], True)
    one.close()
    assert one.send(BATCH, lease) == ([], True)
    assert one.send(BATCH, lease) == ([], True)
    assert broker.did == ["open", "send", "close", "open", "send", "send"]


@pytest.mark.parametrize(
    ("error", "reason"), [(DOWN, "it is down"), (ValueError("secret"), "ValueError in the sink (")]
)
def test_what_cannot_be_opened_opens_the_circuit(settings: SinkSettings, error: Exception, reason: str) -> None:
    broker = Broker(opening=[error])
    one, circuit = sender(settings, broker)
    assert one.allowance() == 0
    assert (circuit.reason or "").startswith(reason)
    assert "secret" not in str(circuit.reason)
    assert broker.did == ["open", "close"]
    assert 0 < circuit.wait() <= 1
    assert one.allowance() == 0
    assert broker.did == ["open", "close"], "it is not opened again before a probe is due"
    circuit._probe_at = 0.0
    assert one.allowance() == PROBE_MESSAGES


def test_an_unknown_answer_is_asked_for_again_under_the_same_token(settings: SinkSettings, lease: Lease) -> None:
    broker, stopping = Broker(SILENT, SILENT, None), Ending()
    one, circuit = sender(settings, broker, stopping)
    assert one.send(BATCH, lease) == ([], False), "the first answer was none"
    assert broker.did == ["open", "send", "close", "open", "send", "close", "open", "send"]
    assert circuit.reason == "no answer"
    assert [each and each <= 1.0 for each in stopping.waits] == [True, True]


def test_a_known_failure_after_an_unknown_one_leaves_it_unknown(settings: SinkSettings, lease: Lease) -> None:
    """The second request did not leave; what became of the first is not known by that."""
    one, _ = sender(settings, Broker(SILENT, DOWN, None))
    assert one.send(BATCH, lease) == ([], False)
    one, _ = sender(settings, Broker(SILENT, None, opening=[None, DOWN, None]))
    assert one.send(BATCH, lease) == ([], False)


@pytest.mark.parametrize(
    ("error", "fenced", "unknown"), [(DOWN, True, False), (DOWN, False, False), (SILENT, False, False)]
)
def test_what_is_known_or_cannot_be_asked_for_is_raised(
    settings: SinkSettings, lease: Lease, error: SinkUnavailable, fenced: bool, unknown: bool
) -> None:
    broker = Broker(error, fenced=fenced)
    one, _ = sender(settings, broker)
    with pytest.raises(SinkUnavailable) as raised:
        one.send(BATCH, lease)
    assert raised.value.unknown is unknown
    assert broker.did == ["open", "send"]


@pytest.mark.parametrize("why", ["the lease is over", "the relay stops", "it was asked for a whole lease"])
def test_it_is_asked_for_no_longer_than_makes_sense(settings: SinkSettings, lease: Lease, why: str) -> None:
    """The last failure was known; what became of the first request is not."""
    stopping = Ending()

    def end() -> SinkUnavailable:
        lease.lose() if why == "the lease is over" else stopping.stop()
        return DOWN

    answers: list[object] = [SILENT, end]
    if why == "it was asked for a whole lease":
        settings, answers = settings.model_copy(update={"lease": -1.0}), [SILENT]
    broker = Broker(*answers)
    one, _ = sender(settings, broker, stopping)
    with pytest.raises(SinkUnavailable) as raised:
        one.send(BATCH, lease)
    assert raised.value.unknown
    assert broker.answers == []


def test_too_few_outcomes_are_an_error_unless_the_claim_is_lost(settings: SinkSettings, lease: Lease) -> None:
    one, _ = sender(settings, Broker([DELIVERED, Retry("later")], [DELIVERED]))
    with pytest.raises(RelayError, match="sink gave 2 outcomes for 0 messages"):
        one.send(BATCH, lease)
    lease.lose()
    assert one.send(BATCH, lease) == ([DELIVERED], True)


@pytest.mark.parametrize(("answer", "reason"), [(True, None), (False, "down"), (ValueError("x"), "ValueError in the")])
def test_a_sign_of_life_closes_an_open_circuit(
    settings: SinkSettings, answer: bool | Exception, reason: str | None
) -> None:
    broker = Broker(answer)
    one, circuit = sender(settings, broker)
    one.probe_without_message()
    assert broker.did == [], "nobody asks while it is closed"
    one.record_outage("down")
    one.probe_without_message()
    assert broker.did == (["ask", "close"] if isinstance(answer, Exception) else ["ask"])
    assert circuit.reason is None if reason is None else str(circuit.reason).startswith(reason)


def test_news_is_said_once_and_not_at_a_stop(settings: SinkSettings) -> None:
    stopping = Ending()
    one, circuit = sender(settings, Broker(), stopping)
    with capture_logs() as said:
        one.record_outage("line one\nline two")
        one.record_outage("again", delivered=50)
        one.record_success()
        assert len(said) == 2
        one.record_success()
        stopping.stop()
        one.record_outage("held back")
    assert [event["code"] for event in said] == ["sink_unavailable", "sink_recovered"]
    assert said[0]["reason"] == "line one line two"
    assert circuit._doubling_limit == 25


def test_a_sink_that_does_not_close_stops_nothing(settings: SinkSettings) -> None:
    class Rude(Broker):
        def close(self) -> None:
            raise KeyboardInterrupt

    one, _ = sender(settings, Rude())
    with capture_logs() as said:
        one.close()
    assert said[0]["error"] == "KeyboardInterrupt"
