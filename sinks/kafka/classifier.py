"""Turns delivery reports into outcomes, with and without transactions."""

from collections.abc import Sequence
from functools import cache
from typing import Any, Final

from sinks.base import DELIVERED, Defer, Outcome, SinkUnavailable
from sinks.kafka.batch_state import BatchLimits, BatchState, Wave
from sinks.kafka.client import UNREPORTED, DeliveryReport, KafkaClient, KafkaRecord, Refused, largest_record
from sinks.kafka.errors import ErrorClass, deferral, describe, error_class, log, outcome_alone, reject, too_large
from sinks.kafka.topics import Admin, TopicCache
from sinks.key_order import AFTER_FAILURE

SMALLEST_BATCH_BYTES: Final = 10_000
"""The lowest value to which the sink reduces `batch.size` for a topic that refuses large record batches."""
BATCH_OVERHEAD_BYTES: Final = 1000
"""An upper bound of a record batch's own overhead, in bytes."""


class ReportClassifier:
    """Turns one sink's delivery reports into outcomes. It also owns the sink's admin client and topic cache.

    `options` are the librdkafka options of the sink's producers. `batch.size` is lowered in that dict if a topic
    accepts only smaller record batches.
    """

    def __init__(self, options: dict[str, Any]) -> None:
        self.options = options
        self.admin = Admin(options)
        self.topics = TopicCache(self.admin)
        self.fatal_producers = 0
        """The number of producers that were replaced after a fatal error."""
        self._size_limited_topics: set[str] = set()
        """The topics that refused a record batch as too large."""

    def close(self) -> None:
        """Clear the topic cache, and close the admin client."""
        self.topics.forget()
        self.admin.close()

    @property
    def limits(self) -> BatchLimits:
        """The limits of one record batch under the current producer options. They follow any reduction of
        `batch.size`.
        """
        max_bytes = int(self.options["batch.size"])
        max_messages = min(int(self.options[name]) for name in ("batch.num.messages", "queue.buffering.max.messages"))
        queue_bytes = int(self.options["queue.buffering.max.kbytes"]) * 1024
        return BatchLimits(max(1, min(max_bytes, queue_bytes) - BATCH_OVERHEAD_BYTES), max_messages)

    def reject_oversized(self, state: BatchState) -> None:
        """Reject each message whose record exceeds both `batch.size` and its topic's limit, if that limit can be read.

        Kafka would refuse the record too, but only after an upload that may take longer than `send_timeout`.
        """
        if self.options["compression.type"] != "none":
            return  # The limit applies to the compressed size.
        batch_bytes = int(self.options["batch.size"])
        if all(record.size <= batch_bytes for record in state.records if isinstance(record, KafkaRecord)):
            return
        current_limit = cache(self.topics.current_limit)
        for position in state.outcomes.undecided():
            record = state.record(position)
            value_bytes = len(record.value or b"")
            if value_bytes <= batch_bytes or not _exceeds(value_bytes, self.topics.limit(record.topic)):
                continue
            # Read the limit anew, because an operator may have raised it in order to requeue the message.
            limit = current_limit(record.topic)
            if _exceeds(value_bytes, limit):
                state.outcomes[position] = reject(
                    record.size, f"topic {record.topic} takes {limit} (max.message.bytes)"
                )

    def count_partitions(self, state: BatchState, client: KafkaClient) -> None:
        """Fetch the topic's partition count into `state.partitions`, if an ordered batch exceeds one record batch.

        Each partition gets its own record batch, so the count may show that the messages still fit into one wave. The
        request also refreshes the metadata of `client`, so that its partitioner uses the same count. Raises
        `SinkUnavailable` if no broker responds.
        """
        if not state.ordered or not str(self.options["partitioner"]).startswith("murmur2"):
            return
        records = [record for record in state.records if isinstance(record, KafkaRecord)]
        sizes = [record.size for record in records]
        queue_limits = BatchLimits(
            int(self.options["queue.buffering.max.kbytes"]) * 1024, int(self.options["queue.buffering.max.messages"])
        )
        if (
            not self.limits.admit(sizes)
            and queue_limits.admit(sizes)
            and len({record.topic for record in records}) == 1
        ):
            state.partitions = len(client.topic(records[0].topic, state.deadline).partitions) or 1

    def classify(self, state: BatchState, wave: Wave, reports: Sequence[DeliveryReport]) -> list[int]:
        """Return the batch indexes of the wave's messages that Kafka acknowledged. The caller sets them to delivered.

        `reports` has one report for each message of the wave. A failed message gets its outcome in `state`, unless this
        send may try it again: after a time-out, a producer error, or the refusal of a shared record batch. May lower
        `batch.size`.
        """
        if not any(reports) and not wave.alone:
            return wave.positions
        acked_positions: list[int] = []
        for position, report in zip(wave.positions, reports, strict=True):
            if report is None:
                acked_positions.append(position)
            elif report is not UNREPORTED:
                outcome = self._outcome(state, position, report, wave.alone)
                if outcome:
                    state.outcomes[position] = outcome
        if wave.alone:
            self._shrink_batches({state.record(position).topic for position in acked_positions})
        return acked_positions

    def conclude(self, state: BatchState, reason: str, *, unknown: bool) -> None:
        """End a send: defer the messages without an outcome, with `reason`. Does nothing if there are none, or the
        claim was lost.

        If no message was delivered, was rejected or used up an attempt, it raises `SinkUnavailable` instead, with
        `reason` and `unknown`. `unknown` means that some messages may have arrived.
        """
        if not state.outcomes.left() or state.batch.lost():
            return
        if all(outcome in (None, AFTER_FAILURE) or isinstance(outcome, Defer) for outcome in state.outcomes):
            raise SinkUnavailable(reason, unknown=unknown)
        for position in list(state.outcomes.undecided()):
            topic = state.record(position).topic
            is_cluster_up = DELIVERED in state.outcomes
            state.outcomes[position] = Defer(f"topic {topic}: {reason}", topic) if is_cluster_up else Defer(reason)

    def check_producer(self, state: BatchState, client: KafkaClient) -> bool:
        """Return True if the client's producer had a fatal error, so that the caller must replace it.

        The error is logged, and counted in `fatal_producers`. If it concerns the whole cluster, such as a refused
        login, all messages without an outcome are deferred.
        """
        error = client.fatal
        if error is None:
            return False
        self.fatal_producers += 1
        log.warning("producer is replaced after a fatal error: %s", describe(error), code="kafka_producer_replaced")
        if error_class(error) is ErrorClass.CLUSTER:
            for position in list(state.outcomes.undecided()):
                state.outcomes[position] = Defer(describe(error))
        return True

    def _outcome(self, state: BatchState, position: int, report: DeliveryReport, alone: bool) -> Outcome | None:
        """Return the outcome of a message with a failure report; None if this send may try it again. `alone` is True if
        it had a record batch of its own.
        """
        record = state.record(position)
        error = report.error if isinstance(report, Refused) else report
        # librdkafka puts nothing else into the record batch of a record that fills it.
        alone = alone or len(record.value or b"") >= int(self.options["batch.size"])
        match error_class(error):
            case ErrorClass.BAD_RECORD if isinstance(report, Refused):
                return reject(record.size, f"this client takes {largest_record(self.options)} (message.max.bytes)")
            case ErrorClass.BAD_RECORD if alone:
                max_bytes = self.topics.limit(record.topic)
                limit = "less" if max_bytes is None else f"{max_bytes} (max.message.bytes)"
                return outcome_alone(error, record.topic, record.size, limit, has_key=record.key is not None)
            case ErrorClass.BAD_RECORD:
                if too_large(error):
                    self._size_limited_topics.add(record.topic)
                state.suspect(position)
                return None
            case ErrorClass.PRODUCER | ErrorClass.UNKNOWN:
                return None
            case ErrorClass.CLUSTER | ErrorClass.TOPIC:
                self.topics.failed(record.topic)
                return deferral(error, record.topic)

    def _shrink_batches(self, topics: set[str]) -> None:
        """Lower the sink's `batch.size` if one of these topics, which just accepted single records, has refused a
        record batch as too large. The new size is the topic's limit, or half the old size if that is unknown.
        """
        for topic in topics & self._size_limited_topics:
            old_size = int(self.options["batch.size"])
            new_size = max(SMALLEST_BATCH_BYTES, self.topics.limit(topic) or old_size // 2)
            if new_size < old_size:
                text = "topic %s refuses record batches of %d bytes; batch.size is lowered to %d"
                log.info(text, topic, old_size, new_size, code="kafka_batches_smaller")
                self.options["batch.size"] = new_size


def _exceeds(size: int, limit: int | None) -> bool:
    return limit is not None and size > limit
