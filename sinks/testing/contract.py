"""The contract suite: pytest tests that every sink must pass. You must install pytest separately.

Subclass `SinkContract` in a test module of yours, or `FencedSinkContract` if the sink is `fenced`::

    class TestMySink(SinkContract):
        def make(self, *, ordered=False): ...
        def received(self): ...
        def unsendable(self, message): ...
        def outage(self): ...

Nothing is skipped: where sinks may differ, the class declares what its sink does and the suite checks just that.
``pytest.register_assert_rewrite("sinks.testing")`` in a `conftest.py` makes failures show
values.
"""

import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from typing import Any, ClassVar

import pytest
from pydantic import ValidationError

from sinks.base import DELIVERED, Defer, Delivered, Message, Outcome, Reject, Sink, SinkUnavailable
from sinks.testing.messages import PAYLOADS, Received, batch, message

PROBES = 20
PROBING_S = 0.5
"""The test of a long outage stops after `PROBES` probes, or after this many seconds."""


class SinkContract(ABC):
    """The tests that every sink must pass. A subclass implements the four abstract methods."""

    fenced: ClassVar[bool] = False
    takes_body: ClassVar[bool] = True
    """True if the sink delivers bodies that are not JSON; if False, it must reject them."""

    payloads: ClassVar[Sequence[bytes]] = PAYLOADS
    """Payloads that the sink must deliver byte for byte. Leave out only those that its consumers cannot read."""
    one_step: ClassVar[int | None] = None
    """The maximum number of messages that the sink sends between two checks of `Batch.lost`. None if the sink sends a
    batch in one step.
    """
    works_long: ClassVar[bool] = False
    """True if the sink spends so long on each message that it checks `Batch.stopping` before each one."""
    _closed: Sequence[Sink] = ()
    """The sink that `_probe` has closed, if any."""

    @abstractmethod
    def make(self, *, ordered: bool = False) -> Sink:
        """Return a new, unopened sink. All sinks of one test send to the same destination, which starts empty."""

    @abstractmethod
    def received(self) -> Sequence[Received]:
        """Return every copy that the broker holds now; oldest first if `make(ordered=True)` sent them."""

    @abstractmethod
    def unsendable(self, message: Message) -> Message:
        """Return the message, changed so that the sink must reject it."""

    @abstractmethod
    def outage(self) -> AbstractContextManager[object]:
        """Return a context manager within which the broker cannot be reached."""

    def refused(self, message: Message) -> Message:
        """Return the message, changed so that the broker refuses it and accepts others. Override this method if one
        message can cause a `Defer` or `SinkUnavailable`. The default calls `unsendable`.
        """
        return self.unsendable(message)

    def identity(self, message: Message) -> str:
        """Return the id that `received` reports for this message. Override it if that is not the `message_id`."""
        return str(message.message_id)

    @contextmanager
    def opened(self, *, ordered: bool = False) -> Iterator[Sink]:
        """Yield a new, open sink, and close it afterwards."""
        sink = self.make(ordered=ordered)
        sink.open()
        try:
            yield sink
        finally:
            sink.close()

    def expected(self, messages: Sequence[Message]) -> list[Received]:
        return [Received(self.identity(msg), msg.kind, msg.data) for msg in messages]

    def arrived(self, messages: Sequence[Message]) -> Sequence[Received]:
        """Return the broker's copies once there are as many as `messages`, or after 10 seconds."""
        deadline = time.monotonic() + 10
        received = self.received()
        while len(received) < len(messages) and time.monotonic() < deadline:
            time.sleep(0.05)
            received = self.received()
        return received

    def assert_arrived(self, messages: Sequence[Message]) -> None:
        """Assert that the broker holds exactly these messages, each once, in any order."""
        assert sorted(self.arrived(messages)) == sorted(self.expected(messages))

    def test_each_message_arrives_once(self) -> None:
        messages = [message(number) for number in range(1, 1201)]
        with self.opened() as sink:
            assert list(sink.send(batch(messages))) == [DELIVERED] * 1200
        self.assert_arrived(messages)

    def test_payload_arrives_byte_for_byte(self) -> None:
        messages = [message(number, payload=payload) for number, payload in enumerate(self.payloads, 1)]
        with self.opened() as sink:
            assert list(sink.send(batch(messages))) == [DELIVERED] * len(messages)
        self.assert_arrived(messages)

    def test_body_arrives_byte_for_byte_or_is_rejected(self) -> None:
        messages = [message(1), message(2, payload=None, body=b"\xff\xfe\x00"), message(3)]
        with self.opened() as sink:
            outcomes = sink.send(batch(messages))
        second = Delivered if self.takes_body else Reject
        assert [type(outcome) for outcome in outcomes] == [Delivered, second, Delivered]
        self.assert_arrived(messages if self.takes_body else messages[::2])

    def test_nothing_to_send(self) -> None:
        with self.opened() as sink:
            assert list(sink.send(batch([]))) == []
        assert list(self.received()) == []

    def test_rejected_message_stops_no_other(self) -> None:
        messages = [message(1), self.unsendable(message(2)), message(3)]
        with self.opened() as sink:
            outcomes = sink.send(batch(messages))
        assert [type(outcome) for outcome in outcomes] == [Delivered, Reject, Delivered]
        self.assert_arrived(messages[::2])

    def test_reasons_and_logs_hold_no_payload(self, caplog: pytest.LogCaptureFixture) -> None:
        caplog.set_level("DEBUG")
        rejected = self.unsendable(message(1, payload=b'["my-secret"]'))
        with self.opened() as sink:
            (outcome,) = sink.send(batch([rejected]))
            assert isinstance(outcome, Reject)
            assert outcome.reason
            with self.outage():
                outage_text = repr(self.outcomes_or_error(sink, [message(2, payload=b'["my-secret"]')]))
        assert "my-secret" not in outcome.reason + outage_text + caplog.text

    def test_outage_is_no_message_s_fault_and_ends_in_time(self) -> None:
        messages = [message(1), message(2)]
        with self.opened() as sink:
            with self.outage():
                began = time.monotonic()
                outcomes = self.outcomes_or_error(sink, messages)
                assert time.monotonic() - began < 2 * sink.config.send_timeout
                assert isinstance(outcomes, SinkUnavailable) or {type(outcome) for outcome in outcomes} == {Defer}
            assert list(sink.send(batch(messages))) == [DELIVERED] * 2
        self.assert_arrived(messages)

    def test_progress_refused_messages_leave_no_trace_that_stops_another(self) -> None:
        """After a refused probe, the relay at once sends a newer message alone."""
        refused = [self.refused(message(number)) for number in range(1, 13)]
        accepted = [message(13), message(14)]
        with self.opened() as sink:
            for msg in accepted:
                assert DELIVERED not in self._probe(sink, refused)
                assert self._probe(sink, [msg]) == [DELIVERED]
        self.assert_arrived(accepted)

    def test_recovery_is_immediate_and_an_outage_does_bounded_harm(self) -> None:
        """The first probe after a lasting outage succeeds. The earlier ones leave no copies, threads or sockets."""
        messages = [message(1), message(2)]
        with self.opened() as sink:
            assert self._probe(sink, messages[:1]) == [DELIVERED]
            in_use = _threads_and_files()
            probes = 0
            with self.outage():
                until = time.monotonic() + PROBING_S
                while probes < PROBES and time.monotonic() < until:
                    probes += 1
                    assert {type(outcome) for outcome in self._probe(sink, messages[1:])} <= {Defer}
            assert self._probe(sink, messages[1:]) == [DELIVERED]
            deadline = time.monotonic() + 10
            while _threads_and_files() - in_use >= PROBES:
                assert time.monotonic() < deadline, "the probes have left threads or open files behind"
                time.sleep(0.05)
        self.assert_arrived(messages)

    def test_open_and_close_can_be_repeated(self) -> None:
        sink = self.make()
        sink.close()
        for number in (1, 2):
            sink.open()
            assert list(sink.send(batch([message(number)]))) == [DELIVERED]
            sink.close()
            sink.close()

    def test_unknown_option_is_refused(self) -> None:
        with pytest.raises(ValidationError, match="no_such_option"):
            self.make().Options.model_validate({"no_such_option": 1})

    def test_all_copies_have_the_same_id(self) -> None:
        copy = message(1)
        with self.opened() as sink:
            for _ in range(2):
                assert list(sink.send(batch([copy]))) == [DELIVERED]
        assert set(self.arrived([copy])) == set(self.expected([copy]))

    def test_senders_do_not_disturb_each_other(self) -> None:
        parts = [[message(100 * part + number) for number in range(50)] for part in range(1, 5)]

        def send(part: list[Message]) -> list[Outcome]:
            with self.opened() as sink:
                return [outcome for msg in part for outcome in sink.send(batch([msg]))]

        with ThreadPoolExecutor(len(parts)) as pool:
            assert list(pool.map(send, parts)) == [[DELIVERED] * 50] * 4
        self.assert_arrived([msg for part in parts for msg in part])

    def test_ordered_messages_of_a_key_do_not_overtake_each_other(self) -> None:
        messages = [message(number, key=f"key-{number % 3}") for number in range(1, 31)]
        messages[9] = self.unsendable(messages[9])
        with self.opened(ordered=True) as sink:
            outcomes = sink.send(batch(messages))
        assert isinstance(outcomes[9], Reject)
        delivered = [msg for msg in messages if msg.key != messages[9].key or msg.id < 10]
        assert [msg for msg, outcome in zip(messages, outcomes, strict=True) if outcome == DELIVERED] == delivered
        received = self.arrived(delivered)
        for key in {msg.key for msg in delivered}:
            key_copies = self.expected([msg for msg in delivered if msg.key == key])
            assert [msg for msg in received if msg in key_copies] == key_copies
        assert len(received) == len(delivered)

    def test_lost_claim_still_gets_an_answer_and_sends_nothing(self) -> None:
        messages = [message(1, key="a"), message(2, key="b")]
        with self.opened() as sink:
            outcomes = self.outcomes_or_error(sink, messages, lost=lambda: True)
        assert isinstance(outcomes, Exception) or len(outcomes) == len(messages)
        if self.one_step is not None:
            assert list(self.received()) == []

    def test_claim_lost_after_the_first_step_sends_nothing_more(self) -> None:
        messages = [message(number, key=f"key-{number}") for number in range(1, 3 * (self.one_step or 1) + 1)]
        check_count = count()
        with self.opened() as sink:
            outcomes = self.outcomes_or_error(sink, messages, lost=lambda: next(check_count) > 0)
        assert isinstance(outcomes, Exception) or len(outcomes) == len(messages)
        assert len(self.received()) <= (self.one_step or len(messages))

    def test_stopping_leaves_no_message_half_done(self) -> None:
        """Exactly the messages that the sink reports as delivered have arrived."""
        messages = [message(number) for number in range(1, 6)]
        with self.opened() as sink:
            outcomes = self.outcomes_or_error(sink, messages, stopping=lambda: True)
        assert not isinstance(outcomes, Exception)
        assert {type(outcome) for outcome in outcomes} == {Defer if self.works_long else Delivered}
        self.assert_arrived([] if self.works_long else messages)

    def test_stopping_after_the_first_message_lets_that_one_end(self) -> None:
        messages = [message(number) for number in range(1, 6)]
        check_count = count()
        with self.opened() as sink:
            outcomes = self.outcomes_or_error(sink, messages, stopping=lambda: next(check_count) > 0)
        assert not isinstance(outcomes, Exception)
        delivered = [msg for msg, outcome in zip(messages, outcomes, strict=True) if outcome == DELIVERED]
        if self.works_long:
            assert 0 < len(delivered) < len(messages)
        else:
            assert delivered == messages
        assert {type(outcome) for outcome in outcomes} <= {Delivered, Defer}
        self.assert_arrived(delivered)

    def test_suite_fits_the_sink(self) -> None:
        assert self.make().fenced == self.fenced

    def outcomes_or_error(
        self, sink: Sink, messages: Sequence[Message], **changes: Any
    ) -> Sequence[Outcome] | SinkUnavailable:
        """Return the outcomes of `send`, or its `SinkUnavailable`; any other exception fails the test."""
        try:
            return sink.send(batch(messages, **changes))
        except SinkUnavailable as error:
            return error

    def _probe(self, sink: Sink, messages: Sequence[Message]) -> list[Outcome]:
        """Send as the relay does, which closes an unavailable sink and opens it again. Return the outcomes, if any."""
        try:
            if sink in self._closed:
                sink.open()
                self._closed = []
            return list(sink.send(batch(messages)))
        except SinkUnavailable:
            sink.close()
            self._closed = [sink]
            return []


def _threads_and_files() -> int:
    """Return the number of this process's threads and open files. Windows does not list the latter."""
    return threading.active_count() + (len(os.listdir("/dev/fd")) if os.path.isdir("/dev/fd") else 0)
