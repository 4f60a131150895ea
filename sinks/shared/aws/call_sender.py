"""Sends the messages of one scheduler `Call` to AWS. Each message gets its result from its own entry in a response.

A call is usually one request. It becomes several consecutive requests if its entries exceed the size limit together, or
if AWS refuses the whole request because of its content.
"""

import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from sinks.base import DELIVERED, Defer, Reject, SinkUnavailable, Unsendable
from sinks.basics.events import Events
from sinks.contract.concurrency import AmbiguousFailure, Call, Result, failed
from sinks.receipts import Receipt, digest
from sinks.shared.aws.client import AwsClient
from sinks.shared.aws.entries import Entry, EntryMaker, NotYet
from sinks.shared.aws.errors import (
    NO_TIME,
    NOT_IN_RESPONSE,
    AwsError,
    Cause,
    NotSent,
    Refused,
    Unanswered,
    deferral,
    describe,
    is_about_size,
    is_internal_failure,
    outcome_of_entry,
    read_answer,
    refused_alone,
    too_large,
)

log = Events("sinks.sqs")  # SNS logs under this name too, because existing log filters use it.


class CallSender:
    """Sends one call. One thread calls `run`, and another may call `abandon` meanwhile.

    Args:
        ordered: `SinkConfig.ordered`.
    """

    def __init__(self, call: Call, maker: EntryMaker, client: AwsClient, timeout: float, *, ordered: bool) -> None:
        self.call = call
        self.client = client
        self._maker = maker
        self._timeout = timeout
        self._ordered = ordered
        # A request needs time for its response, so no request starts in the second half of the timeout.
        self._start_deadline = time.monotonic() + timeout / 2
        self._destination_name = call.destination or ""
        self._results: list[Result | None] = [None] * len(call.messages)
        self._unsent_result: Result | None = None
        """The result of all unsent messages, once no further request may start."""
        self._in_flight: list[Entry] = []
        self._is_abandoned = threading.Event()
        self.has_bad_credentials = False

    def run(self) -> list[Result]:
        """Return one result for each message, in order."""
        try:
            if entries := list(self._entries()):
                self._send_all(entries)
        except AwsError as error:
            self._unsent_result = self._result_of_error(error)
        return [result or self._unsent_result or NO_TIME for result in self._results]

    def abandon(self) -> list[Result]:
        """Prevent further requests, and return the results without waiting for `run` to end."""
        self._is_abandoned.set()
        unsent_result: Result = failed(SinkUnavailable("no look-up or credentials in time", unknown=False))
        results = list(self._results)
        if in_flight := self._in_flight:
            in_flight_result = self._ambiguous_failure(in_flight, Unanswered(f"no answer within {self._timeout:g} s"))
            unsent_result = NO_TIME
            for entry in in_flight:
                results[entry.position] = results[entry.position] or in_flight_result
        return [result or unsent_result for result in results]

    def _entries(self) -> Iterator[Entry]:
        for position, message in enumerate(self.call.messages):
            try:
                yield self._maker.make(message, position, self.call.origin.claimed_us)
            except Unsendable as error:
                self._results[position] = Reject(str(error))
            except NotYet as error:
                self._results[position] = error.outcome

    def _send_all(self, entries: list[Entry]) -> None:
        self._destination_name = entries[0].destination
        self.client.renew_credentials()
        self._destination = self.client.destination(self._destination_name)
        if time.monotonic() >= self._start_deadline:
            raise NotSent("no look-up or credentials in time")
        requests = deque(self._split_requests(entries))
        while requests and self._unsent_result is None and time.monotonic() < self._start_deadline:
            if self._in_flight and self.call.origin.cancellation.lost():
                return
            request = requests.popleft()
            if not self._send(request):
                # Resend each entry separately, to find the invalid entry.
                requests.extendleft([entry] for entry in reversed(request))

    def _split_requests(self, entries: list[Entry]) -> Iterator[list[Entry]]:
        limit = self.client.call_limit(self._destination_name)
        request: list[Entry] = []
        size = 0
        for entry in entries:
            if entry.size > self._destination.limit:
                self._results[entry.position] = too_large(entry.size, self._destination.limit)
                continue
            if request and size + entry.size > limit:
                yield request
                request = []
                size = 0
            request.append(entry)
            size += entry.size
        if request:
            yield request

    def _send(self, request: list[Entry]) -> bool:
        """Send one request, and set its results. Return False if its entries have to be sent one by one."""
        # Ids only have to differ within the request; a message's own values may have characters that AWS refuses.
        entries = [{"Id": str(number), **entry.fields} for number, entry in enumerate(request)]
        self._in_flight = request
        result = None
        try:
            response = self.client.send(self._destination.address, entries, self._is_abandoned)
        except (Refused, NotSent) as error:
            if not (isinstance(error, Refused) and error.cause is Cause.CONTENT):
                result = self._unsent_result = self._result_of_error(error)
            elif len(request) > 1:
                if is_about_size(error):
                    # Lower the size limit. Otherwise AWS would refuse later calls too, and each would have to be split.
                    half_size = sum(entry.size for entry in request) // 2
                    self.client.call_limits[self._destination_name] = min(
                        self.client.call_limit(self._destination_name), half_size
                    )
                return False
            else:
                # The cached size limit of the destination may have been lowered.
                self.client.forget(self._destination_name)
                result = refused_alone(error, request[0].size, self._destination.limit)
        except Exception as error:  # noqa: BLE001 - whatever else failed, the request may have left
            result = self._ambiguous_failure(request, error)
        else:
            self._apply_response(request, response)
        if result is not None:
            for entry in request:
                self._results[entry.position] = result
        return True

    def _apply_response(self, request: list[Entry], response: Mapping[str, Any]) -> None:
        aws_ids, errors = read_answer(response)
        sent_ids = {str(number) for number in range(len(request))}
        if unexpected_ids := (aws_ids.keys() | errors.keys()) - sent_ids:
            text = "destination %s: the answer has %d entries that were not sent"
            log.warning(text, self._destination_name, len(unexpected_ids), code="sqs_unexpected_entries")
        missing_result: Result = NOT_IN_RESPONSE
        if not sent_ids & (aws_ids.keys() | errors.keys()):
            missing_result = self._ambiguous_failure(request, Unanswered("the answer contains none of the messages"))
        for number, entry in enumerate(request):
            if str(number) in errors:
                result = self._result_of_entry(entry, errors[str(number)])
            elif str(number) in aws_ids:
                result = DELIVERED
                self._store_receipt(entry, aws_ids[str(number)])
            else:
                result = missing_result
                self._mark_in_doubt([entry])
            self._results[entry.position] = result
        if sent_ids <= aws_ids.keys():
            self.client.concurrency[self._destination_name].succeeded()

    def _result_of_entry(self, entry: Entry, failure: Refused) -> Result:
        outcome = outcome_of_entry(failure, self._destination_name, entry.size, self._destination.limit)
        if not isinstance(outcome, Defer):
            return outcome
        if is_internal_failure(failure):
            self._mark_in_doubt([entry])
            return AmbiguousFailure(outcome.reason, outage=outcome)
        self._unsent_result = outcome  # Defer the unsent messages too, as if the whole request had been refused.
        self.client.concurrency[self._destination_name].throttled()
        return outcome

    def _result_of_error(self, error: AwsError) -> Result:
        if not isinstance(error, Refused):
            return failed(SinkUnavailable(str(error), unknown=False))
        if error.cause in (Cause.MISSING, Cause.TOPIC_MISSING):
            self.client.forget(self._destination_name)
        if error.cause in (Cause.THROTTLED, Cause.QUEUE_THROTTLED):
            self.client.concurrency[self._destination_name].throttled()
        if error.cause is Cause.AUTH:
            self.has_bad_credentials = True
        # SQS also reports a queue as missing if the keys may not see it.
        if error.cause in (Cause.DENIED, Cause.KEY, Cause.MISSING):
            self.has_bad_credentials |= self.client.may_have_old_keys()
        outcome = deferral(error, self._destination_name)
        if error.cause is Cause.UNAVAILABLE:  # AWS may have stored the messages before it failed.
            return self._ambiguous_failure(self._in_flight, AwsError(outcome.reason))
        return outcome

    def _ambiguous_failure(self, request: list[Entry], error: Exception) -> Result:
        self._mark_in_doubt(request)
        reason = str(error) if isinstance(error, AwsError) else describe(type(error).__name__, str(error))
        outage = failed(SinkUnavailable(reason, unknown=True))
        if self._destination_name.endswith(".fifo") and not self._ordered:
            return outage  # A retry with backoff would let later messages of the group overtake these messages.
        return AmbiguousFailure(reason, outage=outage)

    def _store_receipt(self, entry: Entry, aws_id: str) -> None:
        if (receipts := self.call.origin.receipts) is not None:
            message = self.call.messages[entry.position]
            receipts.by_id[message.id] = Receipt(self._destination_name, digest(message.data), aws_id)

    def _mark_in_doubt(self, entries: list[Entry]) -> None:
        self.call.origin.in_doubt.update([self.call.messages[entry.position].id for entry in entries])
