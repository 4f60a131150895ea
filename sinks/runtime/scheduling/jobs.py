"""The scheduler's jobs, calls and feeds. A *lane* is a chain of jobs that must run in order. A job is *released* if its
feed's owner collects it without an outcome, usually because it has not started. A release uses up no attempt.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, cast

from sinks.base import Message, Outcome, Reject, Sink
from sinks.contract.concurrency import Call, Concurrent, Origin, Result, Uploading

PREFETCH_S: Final = 0.25
"""The prefetch window in seconds. About as many jobs may wait for a slot as were delivered within this window."""
GATHER_S: Final = 0.003
"""The seconds for which a delivery waits to be collected with others. Calls that began together often end together."""
BACKLOG_GATHER_S: Final = 0.05
"""The longer wait that replaces `GATHER_S` while enough jobs are queued to keep the slots busy.

Deliveries that have not been collected are repeated after a crash.
"""
RESERVATION_S: Final = 2.0
"""A feed's reservation of a slot ends this many seconds after its owner last asked for `fetch_capacity`."""
CANCELLED: Final = Reject("cancelled by an operator")
"""The `cause` of a job that an operator has cancelled while it ran. Its owner neither retries nor stores it."""


class ScheduledJob:
    """One message, from its claim or fetch until the owner of its feed has collected it."""

    __slots__ = ("call", "cause", "destination", "feed", "message", "next", "origin", "outcome")

    feed: Feed
    """Set when the job is added to a scheduler."""

    def __init__(self, message: Message, origin: Origin, destination: str | None) -> None:
        self.message = message
        self.origin = origin
        self.destination = destination
        self.next: ScheduledJob | None = None
        """The next job of its lane."""
        self.outcome: Outcome | None = None
        """The job's result; None if it was released. A job whose owner sets this beforehand needs no call."""
        self.cause: Outcome | None = None
        """The failure that caused the job's release, such as that of an earlier job in its lane; otherwise None."""
        self.call: ScheduledCall | None = None

    def lane(self) -> Iterator[ScheduledJob]:
        """Yield this job, and those that wait behind it."""
        job: ScheduledJob | None = self
        while job is not None:
            next_job = job.next
            yield job
            job = next_job


@dataclass(slots=True, eq=False)
class ScheduledCall(Call):
    """A call with its size, its times and its results. Times are those of `time.monotonic`."""

    size: int
    """The bytes of its messages' data."""
    started: float
    ended: float = 0.0
    results: Sequence[Result] = ()
    failures: int = 0
    is_cancelled: bool = False


@dataclass(slots=True, eq=False)
class Feed:
    """The jobs from one place: the outbox or a broker. The feed's *owner*, a worker or a fetcher, adds and collects
    them in its own thread. Only the scheduler changes a feed. Times are those of `time.monotonic`.
    """

    on_due: Callable[[], None]
    """Called from any thread when the owner should collect earlier than it had planned."""
    origins: set[Origin] = field(default_factory=set)
    waiting: int = 0
    """The number of its jobs that need only a slot."""
    behind: int = 0
    """The number of its jobs that wait behind another of their lane."""
    low_water: int = 0
    """The value of `waiting` at which the owner should collect and fetch: half of what was last fetched or left."""
    wants_capacity: bool = False
    """True if the owner found no capacity, and must be woken when the other feed's jobs free a slot."""
    reserved_until: float = 0.0
    """The time until which the other feeds leave a slot free for this one."""
    ended: list[ScheduledJob] = field(default_factory=list)
    first_end: float = math.inf
    """The earliest end of a call that has not been collected."""
    collect_at: float = math.inf
    """The latest time for the next collection. It is 0 if something cannot wait, such as a failure."""
    announced: float = math.inf
    """The `due_at` that the owner was last told. `on_due` is called only for an earlier time."""

    def due_at(self) -> float:
        """Return the time of the next collection. It is later while enough jobs wait, so that more share a settle."""
        gathered_at = self.first_end + (BACKLOG_GATHER_S if self.waiting > self.low_water else GATHER_S)
        return gathered_at if gathered_at < self.collect_at else self.collect_at

    def return_now(self, job: ScheduledJob) -> None:
        """Have the owner collect a job without delay."""
        self.ended.append(job)
        self.collect_at = 0.0


def jobs_of(sink: Sink, messages: Sequence[Message], origin: Origin) -> list[ScheduledJob]:
    sole_destination = sink.sole_destination
    if (sole_destination and not isinstance(sink, Uploading)) or type(sink).destination is Sink.destination:
        return [ScheduledJob(message, origin, sole_destination) for message in messages]
    return [ScheduledJob(message, origin, _destination_of(sink, message)) for message in messages]


def link_lanes(sink: Sink, jobs: Sequence[ScheduledJob], *, ordered: bool) -> Sequence[ScheduledJob]:
    """Put each job behind the one that it must follow, and return the first job of each lane."""
    if not ordered and not (isinstance(sink, Concurrent) and type(sink).lane is not Concurrent.lane):
        return jobs
    heads = []
    tails = dict[str, ScheduledJob]()
    for job in jobs:
        name = job.message.key if ordered else _lane_of(cast(Concurrent, sink), job)
        if name in tails:
            tails[name].next = job
        else:
            heads.append(job)
        if name is not None:
            tails[name] = job
    return heads


def _lane_of(sink: Concurrent, job: ScheduledJob) -> str | None:
    try:
        return sink.lane(job.message, job.destination)
    except Exception:  # noqa: BLE001 - the call will say what is wrong with the message
        return None


def _destination_of(sink: Sink, message: Message) -> str | None:
    try:
        return sink.destination(message)
    except Exception:  # noqa: BLE001 - the call will say what is wrong with the message
        return None
