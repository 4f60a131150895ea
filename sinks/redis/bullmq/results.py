"""The results of a cut-over's jobs in BullMQ: from the job itself, or from the queue's events if it was removed."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from sinks.receipts import FINISHED, JobResult, SentJob, Tracker
from sinks.redis.connection import pairs, request

PAGE_SIZE: Final = 500
"""The number of jobs that one request reads."""
MAX_EVENTS: Final = 20_000
"""The number of a queue's newest events that are read. BullMQ keeps about 10,000 by default."""

_STATES_SCRIPT: Final = """
local states = {}
for at = 2, #ARGV do
  local job = ARGV[1] .. ARGV[at]
  states[at - 1] = redis.call('EXISTS', job) == 0 and 'removed'
    or redis.call('ZSCORE', KEYS[1], ARGV[at]) and 'completed'
    or redis.call('HEXISTS', job, 'finishedOn') == 1 and 'failed'
    or redis.call('HEXISTS', job, 'failedReason') == 1 and 'retrying'
    or 'waiting'
end
return states
"""
# A job that was retried meanwhile is no longer in the failed set, so the script does not delete it.
_REMOVE_SCRIPT: Final = """
local removed = 0
for at = 2, #ARGV do
  if redis.call('ZREM', KEYS[1], ARGV[at]) == 1 then
    for _, part in ipairs({'', ':logs', ':dependencies', ':processed', ':failed', ':unsuccessful'}) do
      redis.call('DEL', ARGV[1] .. ARGV[at] .. part)
    end
    removed = removed + 1
  end
end
return removed
"""
_RESULTS: Final = {
    b"completed": FINISHED,
    b"failed": JobResult("failed", "no attempt left"),
    b"retrying": JobResult("failed", "attempts left"),
    b"waiting": JobResult("unknown", "waiting or active"),
    b"removed": JobResult("unknown", "removed, and not among the queue's events: set removeOnComplete to an age"),
}


class BullMqTracker(Tracker):
    """The tracker of the BullMQ sink.

    Args:
        read: takes a key and a packed request about it, and returns the reply.
        key: takes a queue and the name of one of its parts, and returns the Redis key.
    """

    loses_jobs = True

    def __init__(self, read: Callable[[str, bytes], Any], key: Callable[[str, str], str]) -> None:
        self._read = read
        self._key = key

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        return [_RESULTS[state] for state in self._states(destination, jobs)]

    def gone(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[SentJob]:
        # A job that was removed without a trace has most likely completed, and must not run again.
        return [job for job, state in zip(jobs, self._states(destination, jobs), strict=True) if state == b"failed"]

    def remove(self, destination: str, jobs: Sequence[SentJob]) -> int:
        return sum(self._run_in_pages(_REMOVE_SCRIPT, destination, "failed", jobs))

    def _run_in_pages(self, script: str, queue: str, part: str, jobs: Sequence[SentJob]) -> Iterator[Any]:
        """Run a script on each page of the jobs, and yield its replies. `part` names the queue's key to pass."""
        key = self._key(queue, part)
        ids = [job.position for job in jobs]
        for start in range(0, len(ids), PAGE_SIZE):
            yield self._read(
                key, request("EVAL", script, 1, key, self._key(queue, ""), *ids[start : start + PAGE_SIZE])
            )

    def _states(self, queue: str, jobs: Sequence[SentJob]) -> Iterator[bytes]:
        ids = [job.position.encode() for job in jobs]
        states = [state for page in self._run_in_pages(_STATES_SCRIPT, queue, "completed", jobs) for state in page]
        final_events = self._final_events(queue) if b"removed" in states else {}
        return (
            final_events.get(job, state) if state == b"removed" else state
            for job, state in zip(ids, states, strict=True)
        )

    def _final_events(self, queue: str) -> dict[bytes, bytes]:
        """Return the last event "completed" or "failed" of each job, by its id."""
        key = self._key(queue, "events")
        entries = self._read(key, request("XREVRANGE", key, "+", "-", "COUNT", MAX_EVENTS))
        events = (pairs(fields) for _, fields in reversed(entries))
        return {
            event[b"jobId"]: event[b"event"] for event in events if event.get(b"event") in (b"completed", b"failed")
        }
