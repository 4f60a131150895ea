"""OpenTelemetry traces: off, unless the standard variables enable them. The library is imported only then."""

from collections.abc import Mapping

from relay.basics.installation import install_command
from relay.runtime.log import log
from relay.telemetry.traces import Traces
from sinks.runtime.trace_export import new_provider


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
