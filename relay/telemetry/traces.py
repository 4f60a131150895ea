"""OpenTelemetry traces: off, unless the standard variables enable them. The library is imported only then."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext

from relay.basics.installation import install_command
from relay.claims.claim import Claim
from relay.runtime.log import log
from sinks.runtime.trace_export import new_provider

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


def traces_from(env: Mapping[str, str]) -> Traces:
    """Return an exporting `Spans` if the `OTEL_…` variables in `env` enable tracing, else a `Traces` that does nothing.
    A platform may set them for every process, so a wrong value or a missing library is only logged, and turns tracing
    off."""
    try:
        if (provider := new_provider(env)) is None:
            return Traces()
        from relay.telemetry.spans import Spans

        return Spans(provider)
    except ImportError:
        reason = f"the library is missing: {install_command('otel')}"
    except ValueError as error:
        reason = str(error)
    log.warning("traces are not exported", code="traces_unavailable", reason=reason)
    return Traces()
