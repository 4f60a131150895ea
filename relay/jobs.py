"""Jobs as Python functions, for a local sink. This module needs only the standard library."""

from __future__ import annotations

import sys
from collections.abc import Callable
from datetime import timedelta
from functools import update_wrapper
from inspect import Parameter, isasyncgenfunction, isgeneratorfunction
from typing import Any, Final, Generic, ParamSpec, Protocol, Self, TypeVar, Unpack, overload
from uuid import UUID

from relay.errors import UsageError
from relay.write.messages import Job, one_row
from relay.write.outbox import AsyncConnection, JobFields, Pending, aenqueue, enqueue
from sinks.durations import parse_duration
from sinks.local import (
    Defer,
    JobFailure,
    Message,
    ProcessDied,
    Reject,
    Retry,
    Snooze,
    TimedOut,
    current_message,
    should_stop,
)
from sinks.local.definition import JobDefinition, Limits

__all__ = [
    "Defer",
    "JobFailure",
    "JobFunction",
    "Message",
    "ProcessDied",
    "Reject",
    "Retry",
    "Snooze",
    "TimedOut",
    "current_message",
    "job",
    "should_stop",
]

P = ParamSpec("P")
R = TypeVar("R")

_places: Final[dict[str, tuple[str, str, str | None]]] = {}
"""The qualified name, the module and the file of the first function of each kind."""


class JobOptions(JobFields, total=False):
    """The keyword arguments of `relay.enqueue`."""

    require_transaction: bool


class JobFunction(JobDefinition, Generic[P, R]):
    """A function that can be enqueued, as `job` returns it. Calling it runs the function at once."""

    def __init__(self, function: Callable[P, R], kind: str, limits: Limits, options: JobOptions) -> None:
        update_wrapper(self, function)
        super().__init__(function, kind, limits)
        self._options = options

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        result: R = self.function(*args, **kwargs)
        return result

    @overload
    def enqueue(self, conn: AsyncConnection, /, *args: P.args, **kwargs: P.kwargs) -> Pending[UUID | None]: ...  # type: ignore[overload-overlap]
    @overload
    def enqueue(self, conn: object, /, *args: P.args, **kwargs: P.kwargs) -> UUID | None: ...
    def enqueue(self, conn: Any, /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Write the job in the open transaction of `conn`. Return its message id, or None for a duplicate.

        The payload is a JSON object with the given arguments by name. The function's defaults apply when it runs.

        Raises:
            TypeError: the arguments do not fit the function. The other errors are those of `relay.enqueue`.
        """
        return enqueue(conn, self.kind, self._payload(args, kwargs), **self._options)

    def aenqueue(self, conn: object, /, *args: P.args, **kwargs: P.kwargs) -> Pending[UUID | None]:
        """The form of `enqueue` for an asynchronous connection."""
        return aenqueue(conn, self.kind, self._payload(args, kwargs), **self._options)

    def using(self, **options: Unpack[JobOptions]) -> Self:
        """Return the job with further options of `relay.enqueue`: `send_receipt.using(key="42").enqueue(conn, 42)`."""
        return type(self)(self.function, self.kind, self.limits, self._options | options)

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> Job:
        """Return one call of the job, for the list that `relay.enqueue_many` takes."""
        return Job(kind=self.kind, args=self._payload(args, kwargs), **_fields(self._options))

    def _payload(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        try:
            self.signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self.kind}(): {error} (after the connection, pass the job's own arguments)") from None
        return dict(zip(self.signature.parameters, args, strict=False), **kwargs)

    def __reduce__(self) -> str:
        return self.function.__qualname__  # By name, as a function is pickled.

    def __repr__(self) -> str:
        return f"<job {self.kind}>"


class _Decorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> JobFunction[P, R]: ...


@overload
def job(function: Callable[P, R], /) -> JobFunction[P, R]: ...
@overload
def job(
    *, kind: str | None = ..., timeout: str | float | timedelta | None = ..., **options: Unpack[JobOptions]
) -> _Decorator: ...
def job(
    function: Callable[..., Any] | None = None,
    /,
    *,
    kind: str | None = None,
    timeout: str | float | timedelta | None = None,
    **options: Unpack[JobOptions],
) -> Any:
    """Make a plain or async function a job: `@job`, or `@job(max_attempts=5, timeout="30s")`.

    Args:
        kind: the kind of its messages. The default is the function's name, so the function may move to another module.
        timeout: the time limit of one run, such as "30s"; a number is seconds. Default: the sink's.
        options: defaults for the options of `relay.enqueue`, such as `max_attempts` and `priority`.

    Raises:
        UsageError: the timeout is invalid, another job has this kind, or the function cannot be a job.
        InvalidMessage: an option is invalid.
    """

    def decorate(function: Callable[P, R]) -> JobFunction[P, R]:
        if not (name := kind or getattr(function, "__name__", None)):
            raise UsageError('@job: expected a function with a name, or the keyword argument kind="…"')
        one_row("job", Job, {"kind": name, "args": {}, **_fields(options)})
        limits = Limits(None if timeout is None else _seconds(timeout), options.get("max_attempts"))
        defined = JobFunction(function, name, limits, options)
        _check_function(defined)
        _check_kind(defined)
        return defined

    return decorate if function is None else decorate(function)


def _fields(options: JobOptions) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name != "require_transaction"}


def _seconds(timeout: str | float | timedelta) -> float:
    try:
        seconds = parse_duration(timeout.total_seconds() if isinstance(timeout, timedelta) else timeout)
    except ValueError as error:
        raise UsageError(f"timeout: expected {error}, got {timeout!r}") from None
    if not seconds:
        raise UsageError(f"timeout: expected a duration above zero, got {timeout!r}")
    return seconds


def _check_function(defined: JobDefinition) -> None:
    if isgeneratorfunction(defined.function) or isasyncgenfunction(defined.function):
        raise UsageError(f"job {defined.kind}: expected a function without yield: a generator would never run")
    for one in defined.signature.parameters.values():
        if one.kind in (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL):
            raise UsageError(f"job {defined.kind}: expected arguments that the payload can hold by name, got {one}")


def _check_kind(defined: JobDefinition) -> None:
    """Refuse a second function with one kind: a worker would run the first for the messages of both."""
    name, module = (getattr(defined.function, key, "") for key in ("__qualname__", "__module__"))
    file = getattr(sys.modules.get(module), "__file__", None)
    if "<locals>" in name:
        return
    first_name, first_module, first_file = _places.setdefault(defined.kind, (name, module, file))
    # A module may be reloaded, or imported under two names, as a script is.
    if name != first_name or (module != first_module and file != first_file):
        raise UsageError(
            f'{first_module}.{first_name} and {module}.{name} both have the kind "{defined.kind}": '
            'give one of them another, with @job(kind="…")'
        )
