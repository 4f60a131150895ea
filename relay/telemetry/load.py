"""The measurements of where a sink's workers spend their time."""

import threading
from collections import Counter, defaultdict

from pydantic import BaseModel


class Load(BaseModel):
    """One relay's recent work for a sink. It is stored in the relay's registration, so do not rename the fields.

    The fields up to `cpu_s` are amounts per second, summed over the workers.
    """

    messages: float = 0.0
    tried: float = 0.0
    """The messages that were given to the sink."""
    failed: float = 0.0
    """The tried messages that failed, whether or not the failure used up an attempt."""
    sends: float = 0.0
    send_s: float = 0.0
    queries: float = 0.0
    """Claims and settles. A settle that also claims counts once."""
    database_s: float = 0.0
    limited_s: float = 0.0
    """The time spent waiting for the rate limit or the window."""
    cpu_s: float = 0.0
    """The CPU time of the whole process."""
    slots: float = 0.0
    """The number of concurrent calls that one destination may get; 0 if the sink sends batches."""
    busy_slots: float = 0.0
    keeps_order: bool = False
    """True if a key's messages wait for each other. A FIFO queue needs that even in an unordered sink."""
    runs_jobs: bool = False


class StepTotals:
    """The numbers and durations of this process's sends and queries, by sink, under the names that `Load` uses."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._sinks: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._thread = threading.local()

    def add_step(self, sink: str, step: str, began: float, seconds: float) -> None:
        """Add a `claim`, `send` or `settle` that began at this `time.monotonic()`."""
        claim_began, claim_s = getattr(self._thread, "claim", (-1.0, 0.0))
        if step == "send":
            self.add(sink, sends=1, send_s=seconds)
        elif step == "settle" and claim_began >= began:
            # This round trip also made the next claim, and was already counted for that claim.
            self.add(sink, database_s=seconds - claim_s)
        else:
            self.add(sink, queries=1, database_s=seconds)
        if step == "claim":
            self._thread.claim = began, seconds

    def add(self, sink: str, **amounts: float) -> None:
        with self._lock:
            self._sinks[sink].update(amounts)

    def of(self, sink: str) -> dict[str, float]:
        with self._lock:
            return dict(self._sinks[sink])
