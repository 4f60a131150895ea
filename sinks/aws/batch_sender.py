"""Sends one batch to AWS, with several calls in flight. Each message gets its outcome from its own entry in a
response."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from sinks.aws.call_planner import CallPlanner
from sinks.aws.client import AwsClient, Destination
from sinks.aws.entries import Entry, EntryMaker
from sinks.aws.errors import (
    NO_TIME,
    NOT_IN_RESPONSE,
    AwsError,
    Cause,
    NotSent,
    Refused,
    Unanswered,
    is_about_size,
    is_conclusive,
    is_internal_failure,
    outcome_of_entry,
    read_answer,
    refused_alone,
    too_large,
)
from sinks.aws.failures import Failures, retry_later
from sinks.aws.options import AwsOptions
from sinks.base import DELIVERED, Batch, Defer, Outcome, SinkConfig
from sinks.events import Events
from sinks.key_order import BatchOutcomes
from sinks.receipts import Receipt, digest

log = Events("sinks.sqs")  # The name that log filters know.

T = TypeVar("T")


class BatchSender:
    """Sends one batch to AWS, and is then discarded. The calls run in the client's threads, but only the thread that
    calls `run` changes this object: the responses reach it through an in-process queue.
    """

    def __init__(self, batch: Batch, config: SinkConfig[AwsOptions], maker: EntryMaker, client: AwsClient) -> None:
        self._batch = batch
        self._config = config
        self._maker = maker
        self._client = client
        self._started = started = time.monotonic()
        self._deadline = started + config.send_timeout
        # A call needs time for its response, so none starts in the second half of `send_timeout`.
        self._last_start = started + config.send_timeout / 2
        self._outcomes = BatchOutcomes(batch.messages, ordered=config.ordered)
        self._destinations: dict[str, Destination] = {}
        self._calls: Counter[str] = Counter()
        """The number of calls in flight, by destination."""
        self._accepting_destinations: set[str] = set()
        """Destinations that have accepted a message of this batch."""
        self._internal_failures: dict[int, tuple[str, Defer]] = {}
        """The destination and outcome of each message that AWS failed with an internal error, by index in the batch."""
        self.failures = Failures()
        self.abandoned = False
        """True if a send or a look-up was still running when its time ran out. The sink then replaces the client."""

    def run(self) -> list[Outcome]:
        """Send the batch within `send_timeout`, and return one outcome for each message, in order.

        Raises `SinkUnavailable` instead if AWS was unreachable, unavailable or did not respond, and no message was
        delivered, was rejected or used up an attempt.
        """
        made = self._maker.make_all(self._batch)
        self._find_destinations({entry.destination for entry in made if isinstance(entry, Entry)})
        for position in self._outcomes.undecided():
            entry = made[position]
            if refused := self._refusal(entry) if isinstance(entry, Entry) else entry:
                self._outcomes[position] = refused
        entries = (entry for entry in made if isinstance(entry, Entry) and self._outcomes[entry.position] is None)
        self._planner = CallPlanner(entries, self._call_limit, self._outcomes, ordered=self._config.ordered)
        self._send_all()
        del self._planner  # It refers to this object, so the batch would stay in memory until the next collection.
        for position in list(self._outcomes.undecided()):
            self._outcomes[position] = self.failures.stopped or NO_TIME
        for position, (destination, deferred) in self._internal_failures.items():
            if destination in self._accepting_destinations:  # so the failure is the message's, not the destination's
                self._outcomes[position] = retry_later(deferred.reason, self._batch, position)
        outcomes = self._outcomes.complete()
        if self.failures.unavailable and not any(map(is_conclusive, outcomes)):
            if len(self._destinations) == 1 and self._client.accepted_at > self._started:
                # AWS has accepted another call meanwhile, so only this destination is at fault.
                return [Defer(self.failures.unavailable.reason, *self._destinations)] * len(outcomes)
            raise self.failures.unavailable
        return outcomes

    def _find_destinations(self, names: Iterable[str]) -> None:
        self._await_lookup(self._client.credentials(), "")
        for name, future in [(name, self._client.destination(name)) for name in names]:
            if destination := self._await_lookup(future, name):
                self._destinations[name] = destination

    def _await_lookup(self, future: Future[T], destination: str) -> T | None:
        try:
            return future.result(max(0.0, self._last_start - time.monotonic()))
        except TimeoutError:
            self.abandoned = not future.cancel() or self.abandoned
            self.failures.not_sent(NotSent("no look-up or credentials in time"))
        except AwsError as error:
            self._record_error(error, destination)
        return None

    def _refusal(self, entry: Entry) -> Outcome | None:
        if entry.destination not in self._destinations:
            return self.failures.destinations.get(entry.destination, self.failures.stopped)
        limit = self._limit(entry.destination)
        return too_large(entry.size, limit) if entry.size > limit else None

    def _limit(self, destination: str) -> int:
        return self._destinations[destination].limit

    def _call_limit(self, destination: str) -> int:
        limit = self._limit(destination)
        return min(limit, self._client.call_limits.get(destination, limit))

    def _send_all(self) -> None:
        in_flight: dict[Future[Mapping[str, Any]], list[Entry]] = {}
        answered: SimpleQueue[Future[Mapping[str, Any]]] = SimpleQueue()
        while True:
            while len(in_flight) < self._config.options.in_flight and (call := self._next_call()):
                future = self._start(call)
                in_flight[future] = call
                future.add_done_callback(answered.put)
            if not in_flight:
                return
            try:
                future = answered.get(timeout=max(0.0, self._deadline - time.monotonic()))
            except Empty:
                self._abandon(in_flight)
                return
            self._answered(in_flight.pop(future), future)

    def _abandon(self, in_flight: Mapping[Future[Mapping[str, Any]], list[Entry]]) -> None:
        self.abandoned = True
        self._client.close()
        for future, call in in_flight.items():
            if future.done():
                self._answered(call, future)
            else:
                self._unanswered(call, Unanswered(f"no answer within {self._config.send_timeout:g} s"))

    def _next_call(self) -> list[Entry]:
        while not self.failures.stopped and time.monotonic() < self._last_start and not self._batch.lost():
            call = self._planner.next_call(self._may_be_called)
            if not call or call[0].destination not in self.failures.destinations:
                return call
            self._end_call(call, self.failures.destinations[call[0].destination])
        return []

    def _may_be_called(self, destination: str) -> bool:
        return (
            destination in self.failures.destinations
            or self._calls[destination] < self._client.concurrency[destination].calls
        )

    def _start(self, call: list[Entry]) -> Future[Mapping[str, Any]]:
        # Ids only have to differ within the call; anything of the message's own may have characters that AWS refuses.
        self._calls[call[0].destination] += 1
        entries = [{"Id": str(number), **entry.fields} for number, entry in enumerate(call)]
        return self._client.start(self._destinations[call[0].destination].address, entries)

    def _answered(self, call: list[Entry], future: Future[Mapping[str, Any]]) -> None:
        self._calls[call[0].destination] -= 1
        try:
            answer = future.result()
        except (Refused, NotSent) as error:
            if isinstance(error, Refused) and error.cause is Cause.UNAVAILABLE:
                self._mark_in_doubt(call)
            if isinstance(error, Refused) and error.cause is Cause.CONTENT:
                self._content_refused(call, error)
            else:
                self._end_call(call, self._record_error(error, call[0].destination))
        except Exception as error:  # noqa: BLE001 - whatever else failed, the request may have left, and others arrived
            self._unanswered(call, error)
        else:
            self._reconcile(call, answer)

    def _reconcile(self, call: list[Entry], answer: Mapping[str, Any]) -> None:
        destination = call[0].destination
        taken, failed = read_answer(answer)
        asked = {str(number) for number in range(len(call))}
        if unexpected := (taken.keys() | failed.keys()) - asked:
            text = "destination %s: the answer has %d entries that were not sent"
            log.warning(text, destination, len(unexpected), code="sqs_unexpected_entries")
        if not asked & (taken.keys() | failed.keys()):
            self._unanswered(call, Unanswered("the answer contains none of the messages"))
            return
        for number, entry in enumerate(call):
            if str(number) in failed:
                outcome = self._outcome_of_failure(entry, failed[str(number)])
            elif str(number) in taken:
                outcome = DELIVERED
                self._receipt(entry, taken[str(number)])
            else:
                outcome = NOT_IN_RESPONSE
                self._mark_in_doubt([entry])
            self._outcomes[entry.position] = outcome
        if asked & taken.keys():
            self._accepting_destinations.add(destination)
            self._client.accepted_at = max(self._client.accepted_at, self._started)
        if asked <= taken.keys():
            self._client.concurrency[destination].succeeded()
        self._planner.ended(call)

    def _outcome_of_failure(self, entry: Entry, failure: Refused) -> Outcome:
        outcome = outcome_of_entry(failure, entry.destination, entry.size, self._limit(entry.destination))
        if not isinstance(outcome, Defer):
            return outcome
        if is_internal_failure(failure):
            self._mark_in_doubt([entry])
            self._internal_failures[entry.position] = (entry.destination, outcome)
        else:
            # As if the whole call had been refused: nothing else goes to this destination now.
            self.failures.destinations[entry.destination] = outcome
            self._client.concurrency[entry.destination].throttled()
        return outcome

    def _content_refused(self, call: list[Entry], error: Refused) -> None:
        if len(call) > 1:
            if is_about_size(error):  # Otherwise every later batch would be refused too, and then sent one by one.
                size = sum(entry.size for entry in call)
                self._client.call_limits[call[0].destination] = min(self._call_limit(call[0].destination), size // 2)
            self._planner.again_alone(call)
            return
        # The cached size limit of the destination may have been lowered.
        self._client.forget(call[0].destination)
        self._end_call(call, refused_alone(error, call[0].size, self._limit(call[0].destination)))

    def _unanswered(self, call: list[Entry], error: Exception) -> None:
        self._mark_in_doubt(call)
        self._end_call(call, self.failures.unanswered(error))

    def _receipt(self, entry: Entry, aws_id: str) -> None:
        if self._batch.receipts is not None:
            message = self._batch.messages[entry.position]
            self._batch.receipts.by_id[message.id] = Receipt(entry.destination, digest(message.data), aws_id)

    def _mark_in_doubt(self, entries: Iterable[Entry]) -> None:
        if self._batch.receipts is not None:
            self._batch.receipts.in_doubt.update(self._batch.messages[entry.position].id for entry in entries)

    def _record_error(self, error: AwsError, destination: str) -> Outcome:
        if not isinstance(error, Refused):
            return self.failures.not_sent(error)
        if error.cause in (Cause.MISSING, Cause.TOPIC_MISSING):
            self._client.forget(destination)
        if error.cause in (Cause.THROTTLED, Cause.QUEUE_THROTTLED):
            self._client.concurrency[destination].throttled()
        return self.failures.refused(error, destination)

    def _end_call(self, call: list[Entry], outcome: Outcome) -> None:
        for entry in call:
            self._outcomes[entry.position] = outcome
        self._planner.ended(call)
