"""Encodes a message as an entry of `SendMessageBatch`: its queue and its delay. The rest is in `sinks.shared.aws`."""

import math
from functools import cached_property
from typing import Final

from sinks.base import Message, SinkConfig, Unsendable
from sinks.shared.aws import entries
from sinks.shared.aws.options import region_of
from sinks.sqs.options import QUEUE_FORMS, SqsOptions, is_queue, region_mismatch
from sinks.template import TemplateError
from sinks.wire import DUE_AT, destination_of, due_at

LONGEST_DELAY_S: Final = 900
"""The largest `DelaySeconds`, from botocore's service model."""


class EntryMaker(entries.EntryMaker):
    """Encodes messages as `SendMessageBatch` entries, by one sink's options."""

    body_field = "MessageBody"

    def __init__(self, config: SinkConfig[SqsOptions]) -> None:
        super().__init__(config)
        self._queue = config.options.queue
        self._schedule = config.options.schedule == "sqs"
        self._skipped_header = DUE_AT if self._schedule else None

    def make(self, message: Message, position: int, claimed_us: int) -> entries.Entry:
        entry = super().make(message, position, claimed_us)
        if self._schedule:
            delay = _delay(message, claimed_us, entry.destination.endswith(".fifo"))
            if delay:
                entry.fields["DelaySeconds"] = delay
        return entry

    def destination_of(self, message: Message) -> str:
        """Return the name, URL or ARN of a message's queue. Raises `Unsendable` if the template gives no valid one."""
        try:
            queue = destination_of(message, self._queue.render(message, self._config.name))
        except TemplateError as error:
            raise Unsendable(f"queue: {error}") from None
        if not is_queue(queue):
            raise Unsendable(f"queue: {self._queue.refusal(queue, QUEUE_FORMS)}")
        return self._in_region(queue)

    def _in_region(self, queue: str) -> str:
        """Return `queue`. Raises `Unsendable` if it is the URL or ARN of a queue outside the sink's region."""
        if ":" not in queue:
            return queue
        if expected := region_mismatch(queue, self._region):
            raise Unsendable(f"queue: expected {expected}")
        return queue

    @cached_property
    def _region(self) -> str | None:
        return region_of(self._config)


def _delay(message: Message, claimed_us: int, fifo: bool) -> int:
    """Return a message's `DelaySeconds`, counted from `claimed_us` and rounded up; 0 if it is due. Raises `NotYet` if
    it needs a delay in a `fifo` queue, or one of more than 15 minutes.
    """
    due_s = due_at(message.headers)
    delay = 0 if due_s is None else math.ceil(due_s - claimed_us / 1e6)
    if delay <= 0:
        return 0
    if fifo:
        raise entries.NotYet(delay)
    if delay > LONGEST_DELAY_S:
        raise entries.NotYet(delay - LONGEST_DELAY_S)
    return delay
