"""OpenTelemetry traces: off, unless the standard variables enable them. Only `spans.py` imports the library."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext

from relay.claims.claim import Claim
from relay.installation import install_command
from relay.log import log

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
    endpoint = env.get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") or env.get("OTEL_EXPORTER_OTLP_ENDPOINT")
    exporter = env.get("OTEL_TRACES_EXPORTER", "").lower() or ("otlp" if endpoint else "none")
    if exporter == "none" or env.get("OTEL_SDK_DISABLED", "").lower() == "true":
        return Traces()
    protocol = env.get("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL") or env.get("OTEL_EXPORTER_OTLP_PROTOCOL")
    if exporter != "otlp":
        reason = f'OTEL_TRACES_EXPORTER: expected "otlp" or "none", got "{exporter}"'
    elif protocol and protocol != "http/protobuf":
        reason = f'OTEL_EXPORTER_OTLP_PROTOCOL: expected "http/protobuf", got "{protocol}"'
    else:
        try:
            from relay.telemetry.spans import Spans

            return Spans()
        except ImportError:
            reason = f"the library is missing: {install_command('otel')}"
        except ValueError as error:
            reason = f"an OTEL_ variable has a wrong value: {error}"
    log.warning("traces are not exported", code="traces_unavailable", reason=reason)
    return Traces()
