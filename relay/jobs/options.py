"""Checks the options of the decorator `job` and of `using`. An invalid one raises `UsageError`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any, Final

from relay.errors import UsageError
from relay.write.outbox import JobFields
from sinks.basics.durations import parse_duration
from sinks.local.definition import JobBackoff, JobDefinition

_SINK_NAME: Final = re.compile(r"[a-z0-9_-]{1,63}")
_OF_A_CALL: Final = sorted({*JobFields.__optional_keys__, "require_transaction"})
_OF_THE_JOB: Final = ("kind", "timeout", "queue", "backoff", "reject_on", "typed")


def check_names(function: str, options: Iterable[str]) -> None:
    """Raise `TypeError` for an option that `relay.enqueue` lacks. `function` is "job" or "using"."""
    for name in options:
        if name in _OF_THE_JOB:
            raise TypeError(f"{function}(): {name} holds for every call of a job: write @job({name}=…)")
        if name not in _OF_A_CALL:
            known = [*_OF_THE_JOB, *_OF_A_CALL] if function == "job" else _OF_A_CALL
            raise TypeError(f"{function}(): expected arguments among {', '.join(known)}, got {name}")


def surprises(defined: JobDefinition, options: Mapping[str, Any]) -> Iterator[str]:
    """Yield a warning for each option of the decorator that is valid, and hardly does what its author means."""
    parameters = defined.signature.parameters
    for name in ("key", "dedupe_key"):
        value = options.get(name)
        if value is not None and any(f"{{{one}}}" in value for one in parameters):
            yield f"{name} is no template, so all calls have the same one: pass each call's with .using({name}=…)"
        elif value is not None and name == "dedupe_key" and parameters and options.get("on_duplicate") is None:
            yield (
                "all calls have the same dedupe_key, so a call with other arguments is dropped while one waits: pass "
                "it with .using(dedupe_key=…)"
            )
    for name in ("run_at", "expires_at"):
        if isinstance(options.get(name), datetime):
            yield f"{name} is one point in time for all calls: pass a timedelta, or pass it with .using({name}=…)"
    delay, lifetime = options.get("run_at"), options.get("expires_at")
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
        raise UsageError("queue: expected it without sink, which would choose the sink too")
    return str.__str__(name)


def backoff_of(given: object) -> JobBackoff | None:
    if given is None:
        return None
    if not isinstance(given, Mapping) or not given or given.keys() - {"base", "max"}:
        raise UsageError(f'backoff: expected base, max or both, as in {{"base": "10s", "max": "1h"}}, got {given!r}')
    base_s = seconds_of(given["base"], "backoff.base") if "base" in given else None
    max_s = seconds_of(given["max"], "backoff.max") if "max" in given else max(600.0, base_s or 0)
    if base_s is not None and max_s < base_s:
        raise UsageError(f"backoff.max: expected at least base ({given['base']!r}), got {given['max']!r}")
    return JobBackoff(base_s or min(1.0, max_s), max_s)


def exceptions_of(given: object) -> tuple[type[BaseException], ...]:
    found = tuple(given) if isinstance(given, Iterable) and not isinstance(given, str | type) else (given,)
    for one in found:
        if not (isinstance(one, type) and issubclass(one, BaseException)):
            raise UsageError(f"reject_on: expected classes of exceptions, such as (ValueError, KeyError), got {one!r}")
    return found
