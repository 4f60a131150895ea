"""The results of a cut-over's jobs in Kafka: a record has finished when every consumer group has committed past it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from sinks.kafka.reader import TopicReader
from sinks.receipts import FINISHED, JobResult, SentJob, Tracker


class KafkaTracker(Tracker):
    """The tracker of the Kafka sink. It compares the records' own offsets, so transaction markers do not matter."""

    def __init__(self, reader: Callable[[], TopicReader]) -> None:
        self._reader = reader

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        if not jobs:
            return []
        places = [tuple(map(int, job.position.split(":"))) for job in jobs]
        groups = self._reader().committed(destination)
        found = [FINISHED if groups else JobResult("unknown", "no group has committed in this topic")] * len(jobs)
        for group, committed in groups.items():
            for at, (partition, offset) in enumerate(places):
                if committed.get((destination, partition), -1) <= offset:
                    found[at] = JobResult("unknown", f"not committed by group {group}")
        return found
