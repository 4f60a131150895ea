"""The results of a cut-over's jobs in SQS, which has only counts: it cannot be asked about one message.

For each message that the dead-letter queue has gained, one of the oldest jobs counts as failed. For each message in the
queue, visible or not, one of the newest counts as unknown. Consumers must have deleted the rest.

The counts may be a minute old. So a job has finished only if none of the last minute's counts can have included it,
and if it was sent before that minute. By then the dead-letter queue's count shows the job, if it went there.
"""

import json
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from sinks.base import SinkUnavailable
from sinks.receipts import FINISHED, JobResult, SentJob, Tracker
from sinks.shared.aws.errors import AwsError
from sinks.sqs.client import SqsClient

COUNT_LAG_S: Final = 60.0
"""The seconds that SQS documents for its counts to become consistent."""

_DEAD: Final = JobResult("failed", "a message in the dead-letter queue")
_IN_QUEUE: Final = JobResult("unknown", "not deleted, by the queue's counts")
_DELAYED: Final = JobResult("unknown", "delayed, by the queue's counts", is_expected=False)
_SETTLING: Final = JobResult("unknown", "the queue's counts may lag by a minute", is_settling=True)
_EMPTIED: Final = JobResult("unknown", "messages were taken out of the dead-letter queue, which may hide its failure")
_UNCOUNTED: Final = JobResult("unknown", "sent before the dead-letter queue was counted", is_expected=False)


class _Counts(NamedTuple):
    """The numbers of messages of one queue at one check."""

    queued: int
    """The messages that are visible or in flight."""
    delayed: int
    dead: int
    dead_in_flight: int


class SqsTracker(Tracker):
    """The tracker of the SQS sink.

    `notes` has these keys for each queue:
    - "dead": the last count of dead letters.
    - "failed": the increase of that count.
    - "held": the recent counts of queued messages, with their times.
    - "uncounted_upto": the id of the last job that was sent before the dead letters were first counted.
    - "emptied_upto": the id of the last job that was sent before dead letters were removed.
    """

    def __init__(self, client: Callable[[], SqsClient], queue: str | None, notes: dict[str, Any]) -> None:
        self._client = client
        self._queue = queue
        self._notes = notes
        self._counts: dict[str, _Counts] = {}
        self._emptied_queues: set[str] = set()
        """The queues whose dead letters have become fewer since the last check."""
        self._now = 0.0

    def begin(self) -> None:
        if self._queue and self._count(self._queue).dead_in_flight:
            raise SinkUnavailable(
                "a consumer reads the dead-letter queue, so failed jobs may vanish between two checks. Stop it first",
                unknown=False,
            )

    def observe(self, now: float) -> None:
        self._now = now
        for queue in self._notes:
            self._update_note(queue)

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        counts = self._count(destination)
        newest_id = max((job.id for job in jobs), default=0)
        if destination not in self._notes:
            self._notes[destination] = {"dead": counts.dead, "uncounted_upto": newest_id if counts.dead else 0}
            self._update_note(destination)
        note = self._notes[destination]
        if destination in self._emptied_queues:
            note["emptied_upto"] = max(newest_id, note.get("emptied_upto", 0))
        failures = note["failed"]
        results = []
        # A lagging count may include none of the recent jobs, so assume that all counted messages are older jobs.
        cleared_count = sum(job.age_s >= COUNT_LAG_S for job in jobs) - max(queued for _, queued in note["held"])
        for index, job in enumerate(jobs):
            newer_count = len(jobs) - index - 1
            if job.id <= note.get("emptied_upto", 0):
                results.append(_EMPTIED)
            elif failures:
                failures -= 1
                results.append(_DEAD)
            elif newer_count < counts.queued:
                results.append(_IN_QUEUE)
            elif newer_count < counts.queued + counts.delayed:
                results.append(_DELAYED)
            elif index >= cleared_count:
                results.append(_SETTLING)
            else:
                results.append(_UNCOUNTED if job.id <= note["uncounted_upto"] else FINISHED)
        return results

    def dead_letters(self, destination: str) -> int:
        return self._count(destination).dead

    def _update_note(self, queue: str) -> None:
        note = self._notes[queue]
        counts = self._count(queue)
        if counts.dead < note["dead"]:
            self._emptied_queues.add(queue)
        failures = 0 if queue in self._emptied_queues else note.get("failed", 0) + counts.dead - note["dead"]
        recent_samples = [sample for sample in note.get("held", ()) if sample[0] > self._now - COUNT_LAG_S]
        note.update(dead=counts.dead, failed=failures, held=[*recent_samples, [self._now, counts.queued]])

    def _count(self, queue: str) -> _Counts:
        if queue not in self._counts:
            try:
                # Count the queue before its dead-letter queue, so that a message that moves meanwhile is not missed.
                counts = self._client().counts(queue)
                dead_counts = self._read_dead_letters(queue)
            except AwsError as error:
                raise SinkUnavailable(str(error), unknown=False) from error
            self._counts[queue] = _Counts(counts.visible + counts.in_flight, counts.delayed, *dead_counts)
        return self._counts[queue]

    def _read_dead_letters(self, queue: str) -> tuple[int, int]:
        """Return the number of all messages in the queue's dead-letter queue, and of those in flight."""
        client = self._client()
        url = client.destination(queue).address
        policy = json.loads(client.attributes(url).get("RedrivePolicy") or "{}")
        arn = policy.get("deadLetterTargetArn")
        if not arn:
            return 0, 0
        # A dead-letter queue must be in the same account as its source queue, so their URLs differ only in the name.
        counts = client.counts(f"{url.rpartition('/')[0]}/{arn.rpartition(':')[2]}")
        return counts.visible + counts.in_flight + counts.delayed, counts.in_flight
