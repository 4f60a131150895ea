"""The results of a cut-over's jobs in JetStream: a message has finished when its consumers have acknowledged it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any

from sinks.base import SinkUnavailable
from sinks.nats.connection import NatsConnection, Refused
from sinks.nats.streams import consumers_of, filters_of
from sinks.nats.subjects import matches
from sinks.receipts import FINISHED, JobResult, SentJob, Tracker


class NatsTracker(Tracker):
    """The tracker of the NATS sink. `call` runs a coroutine function with the sink's connection."""

    def __init__(self, call: Callable[..., Any]) -> None:
        # Each job may have a subject of its own, so a stream is asked only once.
        self._consumers = cache(lambda stream: call(partial(_acknowledging, stream)))

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        return [self._result(destination, *job.position.rsplit(":", 1)) for job in jobs]

    def _result(self, subject: str, stream: str, sequence: str) -> JobResult:
        result = JobResult("unknown", "no consumer acknowledges this subject")
        for consumer in self._consumers(stream):
            if any(matches(pattern or ">", subject) for pattern in filters_of(consumer)):
                if consumer["ack_floor"]["stream_seq"] < int(sequence):
                    return JobResult("unknown", f"consumer {consumer['name']} has not acknowledged all up to it")
                result = FINISHED
        return result


async def _acknowledging(stream: str, connection: NatsConnection) -> list[Any]:
    try:
        return [one for one in await consumers_of(connection, stream) if one["config"]["ack_policy"] != "none"]
    except Refused as error:
        raise SinkUnavailable(str(error), unknown=False) from None
