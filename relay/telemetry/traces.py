"""The hooks through which a worker reports its batches to a trace. `trace_setup.py` decides whether they export."""

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext

from relay.claims.claim import Claim

_NOTHING = nullcontext()


class Traces:
    """The tracing hooks that a worker calls for each batch. This base class does nothing; `Spans` exports."""

    def batch(self, claim: Claim, began: float) -> AbstractContextManager[object]:
        """Return a context that spans the work on a claim. `began` is `time.monotonic()` before the claim's query."""
        return _NOTHING

    def step(self, name: str, seconds: float, ago_s: float = 0.0) -> None:
        """Record that the step `name` (`claim`, `send` or `settle`) of this thread's batch took `seconds`, and ended
        `ago_s` seconds ago."""

    def settled(self, outcomes: Mapping[str, int]) -> None:
        """Record the number of messages with each outcome in this thread's batch."""

    def failed(self, code: str) -> None:
        """Mark the span of this thread's batch as failed. `code` is the failure's log code, such as `claim_lost`."""

    def close(self) -> None:
        """Export the remaining spans, within two seconds."""
