"""The sink for Amazon SQS queues, standard or FIFO.

Delivery is at least once. A FIFO queue drops a duplicate that arrives within five minutes. Any other duplicate reaches
consumers, with the same `message_id`. The sending is in `sinks.shared.aws`.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from sinks.base import BadOption, SinkConfig, SinkUnavailable
from sinks.contract.sources import Consumable, Owner, Source, Subscription
from sinks.doctor import NOT_CHECKED, Backlog, Examined, Finding
from sinks.receipts import Tracked, Tracker
from sinks.shared.aws.errors import AwsError
from sinks.shared.aws.sink import AwsSink, deduplication_of
from sinks.sqs.celery import TaskMaker
from sinks.sqs.client import SqsClient
from sinks.sqs.doctor import examine_queue
from sinks.sqs.entries import LONGEST_DELAY_S, EntryMaker
from sinks.sqs.options import SqsOptions, check_queue, queue_for_celery
from sinks.sqs.results import SqsTracker
from sinks.sqs.source import SqsSource, keeps_keys_apart
from sinks.window import Load, Measured, Wanted


class SqsSink(AwsSink[SqsOptions, SqsClient], Measured, Tracked, Examined, Consumable):
    """The sink of `type = "sqs"`."""

    Options = SqsOptions
    measures = frozenset({"depth", "queues", "unacked"})
    sends_keys = False

    def __init__(self, config: SinkConfig[SqsOptions]) -> None:
        maker = TaskMaker if config.options.envelope == "celery" else EntryMaker
        super().__init__(config, maker(config), SqsClient)
        check_queue(config)

    @classmethod
    def schedule_ahead_s(cls, options: SqsOptions) -> int | None:
        return LONGEST_DELAY_S if options.schedule == "sqs" else None

    @classmethod
    def deduplication_s(cls, options: SqsOptions) -> float | None:
        return deduplication_of(options.queue)

    @classmethod
    def takes_hand_over(cls, options: SqsOptions) -> bool:
        return options.envelope == "celery"

    @classmethod
    def orders_by_default(cls, options: SqsOptions, client: Mapping[str, Any]) -> bool | None:
        if options.envelope == "celery":
            return False
        if not hasattr(options, "queue"):
            return None
        return options.queue.text.endswith(".fifo") and options.has_group_per_key

    @classmethod
    def is_read_in_order(cls, options: SqsOptions, destinations: Sequence[str]) -> bool | None:
        if not (destinations or hasattr(options, "queue")):
            return None
        return keeps_keys_apart(destinations[0] if destinations else options.queue.text, options)

    def fingerprint(self) -> str:
        options = self.config.options
        region = options.region or self.config.client.get("region_name")
        return f"sqs {self._endpoint or region or ''} queue {options.prefix}{options.queue}"

    @property
    def sole_destination(self) -> str | None:
        options = self.config.options
        return options.queue.constant and queue_for_celery(options.queue.constant, options.prefix)

    def source(self, subscription: Subscription, owner: Owner) -> Source:
        return SqsSource(self.config, subscription, owner)

    def check_references(self) -> None:
        if self.config.options.envelope == "celery":
            raise BadOption("large_payloads", 'no such table with envelope = "celery": workers cannot fetch a task')
        super().check_references()

    def check_window(self, wanted: Wanted) -> None:
        if not (wanted.queues or self.sole_destination):
            raise BadOption("window.queues", "the queues to count, because the queue depends on the message")

    def load(self, wanted: Wanted) -> Load:
        try:
            counts = [self._open().counts(name) for name in {*wanted.queues} or {self.sole_destination or ""}]
        except AwsError as error:
            raise SinkUnavailable(str(error), unknown=False) from error
        # Leave out the messages that SQS delays until their `run_at`. They would fill the window, and block due
        # messages.
        schedules = self.config.options.schedule == "sqs"
        delayed_count = sum(count.delayed for count in counts if count.delay_s or not schedules)
        return Load(sum(count.visible + count.in_flight * wanted.unacked for count in counts) + delayed_count)

    def tracker(self, ledger: str, notes: dict[str, object]) -> Tracker:
        if str(self.config.options.envelope) == "celery":
            raise BadOption(
                "envelope", 'an envelope other than "celery", whose workers also delete the tasks that fail'
            )
        return SqsTracker(self._open, self.sole_destination, notes)

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        if not backlog.destinations:
            yield NOT_CHECKED.found("queues: their names depend on the messages, and no message is waiting")
        for name in dict.fromkeys([*backlog.destinations, *backlog.consumed]):
            yield from examine_queue(self._open(), self.config, name, backlog)
