"""The results of a cut-over's jobs in SQS, which has only counts: it cannot be asked about one message.

For each message that the dead-letter queue has gained, one of the oldest jobs counts as failed. For each message in the
queue, visible or not, one of the newest counts as unknown. Consumers must have deleted the rest.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any, Final

from sinks.aws.errors import AwsError
from sinks.base import SinkUnavailable
from sinks.receipts import FINISHED, JobResult, SentJob, Tracker
from sinks.sqs.client import SqsClient

COUNT_LAG_S: Final = 2.0
"""The seconds after its delivery for which a job is unknown, because the queue's counts may not include it yet."""

_DEAD: Final = JobResult("failed", "a message in the dead-letter queue")
_IN_QUEUE: Final = JobResult("unknown", "not deleted, by the queue's counts")
_DELAYED: Final = JobResult("unknown", "delayed, by the queue's counts", is_expected=False)
_UNCOUNTED: Final = JobResult("unknown", "sent before the dead-letter queue was counted", is_expected=False)


class SqsTracker(Tracker):
    """The tracker of the SQS sink. `notes` has, for each queue, the number of dead letters that are not the ramp's."""

    def __init__(self, client: Callable[[], SqsClient], notes: dict[str, Any]) -> None:
        self._client, self._notes = client, notes

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        try:
            # In the direction in which messages move, so that one which moves meanwhile is not missed.
            counts, dead = self._client().counts(destination), self._dead_letters(destination)
        except AwsError as error:
            raise SinkUnavailable(str(error), unknown=False) from error
        uncounted = max((job.id for job in jobs), default=0) if dead else 0
        note = self._notes.setdefault(destination, {"dead": dead, "uncounted_upto": uncounted})
        note["dead"] = min(note["dead"], dead)
        failed, found = dead - note["dead"], []
        for at, job in enumerate(jobs):
            newer = len(jobs) - at - 1
            if at < failed:
                found.append(_DEAD)
            elif newer < counts.visible + counts.in_flight or job.age_s < COUNT_LAG_S:
                found.append(_IN_QUEUE)
            elif newer < counts.visible + counts.in_flight + counts.delayed:
                found.append(_DELAYED)
            else:
                found.append(_UNCOUNTED if job.id <= note["uncounted_upto"] else FINISHED)
        return found

    def _dead_letters(self, queue: str) -> int:
        client = self._client()
        url = client.destination(queue).result().address
        if not (arn := json.loads(client.attributes(url).get("RedrivePolicy") or "{}").get("deadLetterTargetArn")):
            return 0
        # SQS demands that it is in the account of its queue, whose URL differs by the name only.
        counts = client.counts(f"{url.rpartition('/')[0]}/{arn.rpartition(':')[2]}")
        return counts.visible + counts.in_flight + counts.delayed
