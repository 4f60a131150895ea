"""Jobs, which are messages on their way through the scheduler, and the lanes in which they wait for each other."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, cast

from sinks.base import Message, Outcome, Reject, Sink
from sinks.concurrency import Call, Concurrent, Origin, Result, Uploading

CANCELLED: Final = Reject("cancelled by an operator")
"""The `cause` of a job that an operator has cancelled while it ran. Its owner neither retries nor stores it."""


class Job:
    """One message, from its fetch until its owner has collected it."""

    __slots__ = ("call", "cause", "destination", "message", "next", "origin", "outcome")

    def __init__(self, message: Message, origin: Origin, destination: str | None) -> None:
        self.message = message
        self.origin = origin
        self.destination = destination
        self.next: Job | None = None
        """The next job of its lane."""
        self.outcome: Outcome | None = None
        """None for a job that was given back. If the owner sets it beforehand, the job needs no call."""
        self.cause: Outcome | None = None
        """The failure because of which the job was given back, if any."""
        self.call: ScheduledCall | None = None

    def lane(self) -> Iterator[Job]:
        """Yield this job, and those that wait behind it."""
        job: Job | None = self
        while job is not None:
            following = job.next
            yield job
            job = following


@dataclass(slots=True, eq=False)
class ScheduledCall(Call):
    """A call with the scheduler's notes. Times are those of `time.monotonic`."""

    size: int
    """The bytes of its messages' data."""
    started: float
    ended: float = 0.0
    results: Sequence[Result] = ()
    is_cancelled: bool = False
    is_waiting: bool = False
    """True while it waits for a slot that another scheduler's call has."""


def jobs_of(sink: Sink, messages: Sequence[Message], origin: Origin) -> list[Job]:
    """Return a job for each message."""
    sole = sink.sole_destination
    if (sole and not isinstance(sink, Uploading)) or type(sink).destination is Sink.destination:
        return [Job(message, origin, sole) for message in messages]
    return [Job(message, origin, _destination_of(sink, message)) for message in messages]


def link_lanes(sink: Sink, jobs: Sequence[Job], *, ordered: bool) -> Sequence[Job]:
    """Put each job behind the one that it must follow, and return the first job of each lane."""
    if not ordered and not (isinstance(sink, Concurrent) and type(sink).lane is not Concurrent.lane):
        return jobs
    heads, last = [], dict[str, Job]()
    for job in jobs:
        name = job.message.key if ordered else _lane_of(cast(Concurrent, sink), job)
        if name in last:
            last[name].next = job
        else:
            heads.append(job)
        if name is not None:
            last[name] = job
    return heads


def _lane_of(sink: Concurrent, job: Job) -> str | None:
    try:
        return sink.lane(job.message, job.destination)
    except Exception:  # noqa: BLE001 - the call will say what is wrong with the message
        return None


def _destination_of(sink: Sink, message: Message) -> str | None:
    try:
        return sink.destination(message)
    except Exception:  # noqa: BLE001 - the call will say what is wrong with the message
        return None
