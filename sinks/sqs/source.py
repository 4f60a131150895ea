"""Reads an SQS queue. Threads make the calls, so that several are under way at once, and a long poll delays nothing.

The messages of one response share a lease, which is their visibility timeout. A FIFO queue delivers no more of a group
while one of its messages is in flight, and afterwards gives the group to any consumer. So when an ordered sink stores a
failed message in the outbox, the message stays in flight for `HANDOVER_S`. That gives every busy consumer time to learn
that the key's later messages must wait.

A queue has no consumer groups, so a message that this consumer does not want may be meant for another consumer. Such a
message is hidden for a while instead of deleted. SQS counts that like a receive that ended in a crash.
"""

import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from botocore.config import Config

from sinks.base import BadOption, SinkConfig, SinkUnavailable
from sinks.contract.sources import BrokerLease, CannotRewind, Measurement, Owner, Record, Source, Subscription
from sinks.shared.aws.errors import AwsError, aws_errors
from sinks.shared.aws.options import client_options, region_of
from sinks.shared.aws.sink import MAX_ENTRIES
from sinks.sqs.client import SqsClient
from sinks.sqs.lag import SENT_AT, measure, note_received
from sinks.sqs.options import QUEUE_FORMS, SqsOptions, account_and_name, emulator_of, is_queue
from sinks.sqs.reading import GROUP, Reader
from sinks.sqs.redrive import crashes_of, max_receives_of

POLL_S: Final = 2
"""The seconds of a long poll. A stop waits for the poll, or its messages would stay hidden for a lease."""
HANDOVER_S: Final = 2.0
SHORTEST_LEASE_S: Final = 2 * POLL_S
"""A lease counts from the start of a poll, so it must be longer than the poll."""
LONGEST_LEASE_S: Final = 43_200
RENEW_AGAIN_S: Final = 0.5
"""The seconds after a failed renewal until the next."""
POLICY_INTERVAL_S: Final = 60.0
"""The seconds between two reads of the redrive policy."""
LONGEST_HIDING_S: Final = 300
"""The maximum number of seconds for which a message that was passed over is hidden."""

_IDENTITY_OPTIONS: Final = ("profile_name", "aws_access_key_id")


@dataclass(slots=True, eq=False)
class _InFlightBatch:
    """The messages of one response that are still in flight."""

    lease: BrokerLease
    handles: set[str]
    renew_at: float


class SqsSource(Source):
    """One consumer of a queue. Other threads make the requests, but only the fetcher's thread changes the state."""

    def __init__(self, config: SinkConfig[SqsOptions], subscription: Subscription, owner: Owner) -> None:
        self._config = config
        self._owner = owner
        self._ordered = subscription.ordered
        self._queue = _queue_of(config, subscription)
        self._lease_s = min(max(round(subscription.lease_s), SHORTEST_LEASE_S), LONGEST_LEASE_S)
        self._in_flight = config.options.in_flight
        self._filters_kinds = "*" not in subscription.kinds
        self._reader = Reader(self._queue, _groups_are_keys(config.options), subscription.foreign_kind)
        self._fetch_bytes = subscription.fetch_bytes
        self._message_bytes = 1
        self._max_receives: int | None = None
        """The `maxReceiveCount` of the queue's redrive policy. Any thread may set it."""
        self._policy_due_at = 0.0
        self._client: SqsClient | None = None
        self._url = ""
        self._threads: ThreadPoolExecutor | None = None
        self._calls: dict[Future[Any], Callable[[Any], None]] = {}
        """The running requests with their callbacks. A callback gets the response, or None after a failure."""
        self._batches: dict[BrokerLease, _InFlightBatch] = {}
        self._fetched_records: list[Record] = []
        self._to_delete: list[Record] = []
        self._delayed_deletes: deque[tuple[float, Record]] = deque()
        """The records to delete later, each with its `time.monotonic()`: an ordered sink's stored failures, and records
        whose deletion has failed.
        """
        self._to_release: list[tuple[Record, int]] = []
        """The records to release, each with the seconds for which it stays hidden."""
        self._requested_count = self._receives = self._deletes = 0
        """The number of messages that the running receives ask for, and the numbers of running receives and deletes."""
        self._has_backlog = False
        self._error: str | None = None

    def fetch(self, most: int, wait_s: float) -> Sequence[Record]:
        self._connect()
        self._handle_responses()
        self._delete_and_release()
        self._renew_leases()
        most = min(most, max(self._fetch_bytes // self._message_bytes, 1))
        while True:
            capacity = most - len(self._fetched_records) - self._requested_count
            if capacity <= 0 or not self._may_receive(capacity):
                break
            self._receive(min(capacity, MAX_ENTRIES))
        if not self._fetched_records:
            self._owner.wake.wait(wait_s)
            self._handle_responses()
        records, self._fetched_records = self._fetched_records, []
        if self._error is not None and not records:
            raise SinkUnavailable(self._error, unknown=False)
        return records

    def acknowledge(self, records: Sequence[Record], *, are_stored: bool = False) -> None:
        if are_stored and self._ordered:
            self._delayed_deletes += [(time.monotonic() + HANDOVER_S, record) for record in records]
        else:
            self._to_delete += records

    def pass_over(self, records: Sequence[Record]) -> Sequence[float]:
        # The delay doubles only every fourth receive, because the right consumer may miss a message a few times by
        # chance. The delay must still grow, so that a message that nobody wants costs fewer and fewer calls.
        releases = [(record, min(2 ** (record.crashes // 4), LONGEST_HIDING_S)) for record in records]
        self._to_release += releases
        return [time.monotonic() + seconds for _, seconds in releases]

    def release(self, records: Sequence[Record]) -> None:
        self._to_release += [(record, 0) for record in records]

    def close(self) -> None:
        if self._threads is not None:
            self._delete_and_release(is_last=True)
            self._finish_calls()
            time.sleep(max(self._delayed_deletes[-1][0] - time.monotonic(), 0) if self._delayed_deletes else 0)
            self._delete_and_release(is_last=True)
            self._finish_calls()
            for batch in self._batches.values():
                if batch.handles and not batch.lease.is_lost():
                    self._change_visibility(dict.fromkeys(batch.handles, 0), lambda _: None)
                batch.lease.lose()
            self._finish_calls()
            self._threads.shutdown(wait=False, cancel_futures=True)
        if self._client is not None:
            self._client.close()
        self._client = self._threads = self._error = None
        self._calls = {}
        self._batches = {}
        self._fetched_records = []
        self._to_delete = []
        self._to_release = []
        self._requested_count = self._receives = self._deletes = 0
        self._delayed_deletes.clear()

    def lag(self) -> int:
        return self.measure().messages

    def measure(self) -> Measurement:
        return measure(self._open(), self._queue)

    def rewind(self, to_ms: int) -> None:
        raise CannotRewind("SQS deletes a message that is acknowledged: relay replay sends it again from the history")

    def conflict_with(self, other: Source) -> str | None:
        if not isinstance(other, SqsSource):
            return None
        account, name = account_and_name(self._queue)
        other_account, other_name = account_and_name(other._queue)
        if name != other_name or _service_of(self._config) != _service_of(other._config):
            return None
        advice = f'queue "{name}", and SQS has no groups. Give each sink its own queue, or one sink all the handlers'
        if account and other_account:
            return advice if account == other_account else None
        # A bare name is in the account of the credentials.
        if any(self._config.client.get(key) != other._config.client.get(key) for key in _IDENTITY_OPTIONS):
            return None
        return advice if account == other_account else f"{advice}. If the accounts differ, name both queues by ARN"

    # Calls.

    def _open(self) -> SqsClient:
        if self._client is None:
            user_config = self._config.client.get("config") or {}
            overrides = Config(
                read_timeout=POLL_S + self._config.send_timeout,
                max_pool_connections=3 * self._in_flight,
                parameter_validation=False,
            )
            config = (user_config if isinstance(user_config, Config) else Config(**user_config)).merge(overrides)
            self._client = SqsClient(replace(self._config, client={**self._config.client, "config": config}))
        return self._client

    def _connect(self) -> None:
        if self._threads is None:
            try:
                self._url = self._open().url_of(self._queue)
            except AwsError as error:
                self.close()  # The next client loads the credentials again.
                raise SinkUnavailable(f"queue {self._queue}: {error}", unknown=False) from error
            self._threads = ThreadPoolExecutor(3 * self._in_flight, "sqs source")
            self._policy_due_at = time.monotonic() + POLICY_INTERVAL_S
            self._read_policy(self._open())
        elif time.monotonic() >= self._policy_due_at:
            self._policy_due_at = time.monotonic() + POLICY_INTERVAL_S
            self._threads.submit(self._read_policy, self._open())

    def _read_policy(self, client: SqsClient) -> None:
        # Jobs must run even if the role may not read the policy. `relay doctor` reports that.
        with suppress(AwsError):
            self._max_receives = max_receives_of(client.attributes(self._url))

    def _start_call(self, operation: str, on_end: Callable[[Any], None], **parameters: Any) -> None:
        call = partial(getattr(self._open().boto, operation), QueueUrl=self._url, **parameters)

        def run_call() -> dict[str, Any]:
            with aws_errors():
                return {**call(), "at": time.monotonic()}

        assert self._threads is not None  # noqa: S101 - `_connect` has made them
        future = self._threads.submit(run_call)
        self._calls[future] = on_end
        future.add_done_callback(lambda _: self._owner.wake.set())

    def _handle_responses(self) -> None:
        for future in [future for future in self._calls if future.done()]:
            on_end = self._calls.pop(future)
            error = future.exception()
            if isinstance(error, AwsError):
                self._error = f"queue {self._queue}: {error}"
                on_end(None)
            else:
                self._error = None
                on_end(future.result())

    def _finish_calls(self) -> None:
        wait(self._calls, POLL_S + self._config.send_timeout)
        self._handle_responses()

    # Receiving.

    def _may_receive(self, capacity: int) -> bool:
        """Return whether to start a receive. A second one starts only in a backlog, and only for a full batch."""
        if not self._receives:
            return True
        return self._has_backlog and capacity >= MAX_ENTRIES and self._receives < self._in_flight

    def _receive(self, limit: int) -> None:
        started_at = time.monotonic()

        def on_received(response: Mapping[str, Any] | None) -> None:
            self._requested_count -= limit
            self._receives -= 1
            messages = response.get("Messages", ()) if response else ()
            self._has_backlog = bool(messages)
            note_received(messages, self._owner.observer)
            if response and messages:
                # The lease counts from the request, because SQS may have hidden the messages at once.
                lease = BrokerLease(started_at + BrokerLease.SHARE * self._lease_s, response["at"] - HANDOVER_S)
                handles = {message["ReceiptHandle"] for message in messages}
                self._batches[lease] = _InFlightBatch(lease, handles, started_at + self._lease_s / 3)
                self._fetched_records += [self._record_of(message, lease) for message in messages]
                self._message_bytes = 1 + sum(len(message["Body"]) for message in messages) // len(messages)

        self._requested_count += limit
        self._receives += 1
        self._start_call(
            "receive_message",
            on_received,
            MaxNumberOfMessages=limit,
            WaitTimeSeconds=POLL_S,
            VisibilityTimeout=self._lease_s,
            MessageAttributeNames=["All"],
            AttributeNames=["ApproximateReceiveCount", GROUP, SENT_AT],
        )

    def _record_of(self, message: Mapping[str, Any], lease: BrokerLease) -> Record:
        record = self._reader.record_of(message, lease)
        receives = int(message.get("Attributes", {}).get("ApproximateReceiveCount", 1))
        record.crashes = crashes_of(receives, self._max_receives)
        record.may_be_repeated = receives > 1
        record.may_be_passed_over = self._filters_kinds
        return record

    # Renewing, deleting and releasing.

    def _renew_leases(self) -> None:
        now = time.monotonic()
        for batch in [batch for batch in self._batches.values() if now >= batch.renew_at or not batch.handles]:
            if not batch.handles or batch.lease.is_lost():
                del self._batches[batch.lease]
            else:
                batch.renew_at = now + self._lease_s / 4
                seconds = dict.fromkeys(batch.handles, self._lease_s)
                self._change_visibility(seconds, partial(self._on_renewed, batch, list(seconds), now))

    def _on_renewed(
        self, batch: _InFlightBatch, handles: list[str], started_at: float, response: Mapping[str, Any] | None
    ) -> None:
        renewed_handles = {handles[int(entry["Id"])] for entry in (response or {}).get("Successful", ())}
        # Renewal also fails for a message that was deleted meanwhile, so check only the messages still in flight.
        if batch.handles <= renewed_handles:
            batch.lease.renew(max(batch.lease.until, started_at + BrokerLease.SHARE * self._lease_s))
        else:
            batch.renew_at = min(batch.renew_at, time.monotonic() + RENEW_AGAIN_S)

    def _delete_and_release(self, *, is_last: bool = False) -> None:
        while self._delayed_deletes and self._delayed_deletes[0][0] <= time.monotonic():
            self._to_delete.append(self._delayed_deletes.popleft()[1])
        while self._to_delete:
            # A partial batch waits until the running deletes have ended, so that it can fill up meanwhile.
            if len(self._to_delete) < MAX_ENTRIES and not is_last and self._deletes:
                break
            records = self._to_delete[:MAX_ENTRIES]
            self._to_delete = self._to_delete[MAX_ENTRIES:]
            self._deletes += 1
            entries = [{"Id": str(index), "ReceiptHandle": record.position} for index, record in enumerate(records)]
            self._start_call("delete_message_batch", partial(self._on_deleted, records), Entries=entries)
        while self._to_release:
            releases = self._to_release[:MAX_ENTRIES]
            self._to_release = self._to_release[MAX_ENTRIES:]
            self._forget([record for record, _ in releases])
            self._change_visibility({record.position: seconds for record, seconds in releases}, lambda _: None)

    def _on_deleted(self, records: list[Record], response: Mapping[str, Any] | None) -> None:
        self._deletes -= 1
        failed_ids = {entry["Id"] for entry in (response or {}).get("Failed", ()) if not entry.get("SenderFault")}
        for index, record in enumerate(records):
            if (response is None or str(index) in failed_ids) and not record.lease.is_lost():
                self._delayed_deletes.append((time.monotonic() + HANDOVER_S, record))
            else:
                self._forget([record])

    def _forget(self, records: Sequence[Record]) -> None:
        for record in records:
            if batch := self._batches.get(record.lease):
                batch.handles.discard(record.position)

    def _change_visibility(self, seconds_by_handle: Mapping[str, int], on_end: Callable[[Any], None]) -> None:
        entries = [
            {"Id": str(index), "ReceiptHandle": handle, "VisibilityTimeout": seconds}
            for index, (handle, seconds) in enumerate(seconds_by_handle.items())
        ]
        self._start_call("change_message_visibility_batch", on_end, Entries=entries)


def _queue_of(config: SinkConfig[SqsOptions], subscription: Subscription) -> str:
    """Return the queue to read. Raises `BadOption` if it cannot be read, or cannot keep the order."""
    options = config.options
    if options.envelope == "celery":
        raise BadOption("consume", 'a sink without envelope = "celery", whose tasks are for Celery\'s workers')
    queue, *others = subscription.destinations_or(options.queue.text, config.name, "queue")
    if others or not is_queue(queue):
        raise BadOption("consume", f"one queue in destinations, and a local sink for each further one: {QUEUE_FORMS}")
    if subscription.ordered and not keeps_keys_apart(queue, options):
        raise BadOption("order", '"none": SQS keeps the order of keys only in a FIFO queue whose group is "{key}"')
    return queue


def keeps_keys_apart(queue: str, options: SqsOptions) -> bool:
    """Return whether the queue hands out each key's messages in order, with the key as their group."""
    return queue.endswith(".fifo") and _groups_are_keys(options)


def _groups_are_keys(options: SqsOptions) -> bool:
    return str(options.group or "{key}") == "{key}"


def _service_of(config: SinkConfig[SqsOptions]) -> tuple[str | None, str | None]:
    """Return the region that a sink calls, and the address of its emulator if it has one."""
    return region_of(config), emulator_of(client_options(config).get("endpoint_url"))
