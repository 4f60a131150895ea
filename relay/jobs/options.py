"""Validates the options of the decorator `job` and of `using`. An invalid value raises `UsageError`."""

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any, Final

from relay.errors import UsageError
from relay.write.outbox import JobFields
from sinks.basics.durations import parse_duration
from sinks.local.definition import JobBackoff, JobDefinition

_SINK_NAME: Final = re.compile(r"[a-z0-9_-]{1,63}")
_CALL_OPTIONS: Final = sorted({*JobFields.__optional_keys__, "require_transaction"})
_DECORATOR_OPTIONS: Final = ("kind", "timeout", "queue", "backoff", "reject_on", "typed")


def check_names(function: str, options: Iterable[str]) -> None:
    """Raise `TypeError` for an option that `relay.enqueue` lacks. `function` is "job" or "using"."""
    for name in options:
        if name in _DECORATOR_OPTIONS:
            raise TypeError(f"{function}(): {name} applies to every call of a job: write @job({name}=…)")
        if name not in _CALL_OPTIONS:
            known_names = [*_DECORATOR_OPTIONS, *_CALL_OPTIONS] if function == "job" else _CALL_OPTIONS
            raise TypeError(f"{function}(): expected arguments among {', '.join(known_names)}, got {name}")


def option_warnings(definition: JobDefinition, options: Mapping[str, Any]) -> Iterator[str]:
    """Yield a warning for each option of the decorator that is valid, but is probably a mistake."""
    parameters = definition.signature.parameters
    for name in ("key", "dedupe_key"):
        value = options.get(name)
        if value is None:
            continue
        if any(f"{{{parameter}}}" in value for parameter in parameters):
            yield f"{name} is not a template, so all calls share its value: set it per call with .using({name}=…)"
        elif name == "dedupe_key" and parameters and options.get("on_duplicate") is None:
            yield (
                "all calls have the same dedupe_key, so a call with other arguments is dropped while one waits: pass "
                "it with .using(dedupe_key=…)"
            )
    for name in ("run_at", "expires_at"):
        if isinstance(options.get(name), datetime):
            yield f"{name} is one point in time for all calls: pass a timedelta, or pass it with .using({name}=…)"
    delay = options.get("run_at")
    lifetime = options.get("expires_at")
    if isinstance(delay, timedelta) and isinstance(lifetime, timedelta) and lifetime <= delay:
        yield "it expires before it is due, because expires_at counts from the enqueue, and not from run_at"


def seconds_of(duration: object, name: str) -> float:
    try:
        seconds = parse_duration(duration.total_seconds() if isinstance(duration, timedelta) else duration)
    except ValueError as error:
        raise UsageError(f"{name}: expected {error}, got {duration!r}") from None
    if not seconds:
        raise UsageError(f"{name}: expected a duration above zero, got {duration!r}")
    return seconds


def queue_of(name: object, options: Mapping[str, Any]) -> str | None:
    if name is None:
        return None
    if not isinstance(name, str) or not _SINK_NAME.fullmatch(name) or name == "unrouted":
        raise UsageError(f"queue: expected a local sink's name (1 to 63 of a-z, 0-9, _, -), got {name!r}")
    if options.get("sink") is not None:
        raise UsageError("queue: expected either queue or sink, got both, and each chooses the sink")
    return str.__str__(name)


def backoff_of(backoff: object) -> JobBackoff | None:
    if backoff is None:
        return None
    if not isinstance(backoff, Mapping) or not backoff or backoff.keys() - {"base", "max"}:
        raise UsageError(f'backoff: expected base, max or both, as in {{"base": "10s", "max": "1h"}}, got {backoff!r}')
    base_s = seconds_of(backoff["base"], "backoff.base") if "base" in backoff else None
    max_s = seconds_of(backoff["max"], "backoff.max") if "max" in backoff else max(600.0, base_s or 0)
    if base_s is not None and max_s < base_s:
        raise UsageError(f"backoff.max: expected at least base ({backoff['base']!r}), got {backoff['max']!r}")
    return JobBackoff(base_s or min(1.0, max_s), max_s)


def exceptions_of(reject_on: object) -> tuple[type[BaseException], ...]:
    if isinstance(reject_on, Iterable) and not isinstance(reject_on, str | type):
        classes = tuple(reject_on)
    else:
        classes = (reject_on,)
    for cls in classes:
        if not (isinstance(cls, type) and issubclass(cls, BaseException)):
            raise UsageError(f"reject_on: expected classes of exceptions, such as (ValueError, KeyError), got {cls!r}")
    return classes
