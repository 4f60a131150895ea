"""Jobs as Python functions, for a local sink. This module needs only the standard library."""

import json
import sys
import warnings
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from functools import lru_cache, update_wrapper
from inspect import Parameter, isasyncgenfunction, isgeneratorfunction
from typing import Any, Final, Protocol, Self, TypedDict, Unpack, overload
from uuid import UUID

from relay.errors import InvalidMessage, UsageError
from relay.jobs.arguments import payload_of
from relay.jobs.options import backoff_of, check_names, exceptions_of, option_warnings, queue_of, seconds_of
from relay.write.connections import django_alias, resolve
from relay.write.django_transactions import refuse_other_transaction
from relay.write.messages import Job, NewRow, one_row
from relay.write.outbox import AsyncConnection, JobFields, Pending, aenqueue, enqueue
from sinks.contract.declared import MARK, OPTIONS, Declared, is_evident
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
from sinks.local.arguments.plan import TYPED, header_of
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


DEDUPE_SCOPE: Final = "relay.dedupe"
"""If this header is "kind", a message is deduplicated only against messages of the same kind."""

_first_definitions: Final[dict[str, tuple[str, str, str | None]]] = {}
"""The qualified name, the module and the file of the first function of each kind."""
imported_jobs: Final[dict[str, JobFunction[..., Any]]] = {}
"""The last job that was defined with each kind. Django's test helpers look a message's job up here."""


class JobOptions(JobFields, total=False):
    """The keyword arguments of `relay.enqueue`."""

    require_transaction: bool


class BackoffOptions(TypedDict, total=False):
    """The keys of a sink's `backoff`. Each is a duration, such as "30s"; a number is seconds."""

    base: str | float | timedelta
    max: str | float | timedelta


class JobFunction[**P, R](JobDefinition):
    """A function that can be enqueued, as `job` returns it. Calling it runs the function at once."""

    def __init__(self, function: Callable[P, R], kind: str, limits: Limits, options: JobOptions) -> None:
        update_wrapper(self, function)
        super().__init__(function, kind, limits)
        self._options = options
        self._check_call = lru_cache(64)(self._check_arguments)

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
            InvalidMessage: an argument does not fit its annotation, or cannot be stored as JSON and restored unchanged.
            TypeError: the arguments do not fit the function. The other errors are those of `relay.enqueue`.
        """
        try:
            payload, options = self._payload_and_options(args, kwargs)
            return enqueue(conn, self.kind, payload, **options)
        except Exception as error:
            self._hint_at_connection(error, conn, "enqueue")
            raise

    def aenqueue(self, conn: object, /, *args: P.args, **kwargs: P.kwargs) -> Pending[UUID | None]:
        """The form of `enqueue` for an asynchronous connection."""
        try:
            payload, options = self._payload_and_options(args, kwargs)
            return aenqueue(conn, self.kind, payload, **options)
        except Exception as error:
            self._hint_at_connection(error, conn, "aenqueue")
            raise

    def delay(self, /, *args: P.args, **kwargs: P.kwargs) -> UUID | None:
        """The form of `enqueue` for Django's connection.

        Like a model's `save`, this method joins the open transaction, or commits at once if no transaction is open. To
        get an error in that case, give the job `require_transaction=True`.

        Raises:
            UsageError: the caller's transaction is on another database.
        """
        payload, options = self._payload_and_options(args, kwargs)
        options.setdefault("require_transaction", False)
        return enqueue(self._django_alias(), self.kind, payload, **options)

    def adelay(self, /, *args: P.args, **kwargs: P.kwargs) -> Pending[UUID | None]:
        """The form of `delay` for an asynchronous view."""
        payload, options = self._payload_and_options(args, kwargs)
        return aenqueue(self._django_alias(), self.kind, payload, **options)

    def using(self, **options: Unpack[JobOptions]) -> Self:
        """Return the job with further options of `relay.enqueue`: `send_receipt.using(key="42").enqueue(conn, 42)`."""
        check_names("using", options)
        queue_of(self.queue, options)
        job_copy = object.__new__(type(self))  # `copy.copy` would return the same object because of `__reduce__`.
        vars(job_copy).update(vars(self), _options=self._options | options)
        return job_copy

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> Job:
        """Return one call of the job, for the list that `relay.enqueue_many` takes."""
        payload, options = self._payload_and_options(args, kwargs)
        return Job(kind=self.kind, args=payload, **_message_fields(options))

    def _django_alias(self) -> str:
        alias = django_alias()
        refuse_other_transaction(alias, "call the job's enqueue({}, …)")
        return alias

    def _payload_and_options(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[dict[str, Any], JobOptions]:
        """Return the payload and the options of one call."""
        self._check_call(len(args), *kwargs)
        payload, converted_args = payload_of(self, dict(zip(self.signature.parameters, args, strict=False), **kwargs))
        options = self._options.copy()
        if self.queue is not None:
            options["sink"] = self.queue
        caller_headers = options.get("headers")
        is_deduped = options.get("dedupe_key") is not None
        if (converted_args or caller_headers or is_deduped) and isinstance(caller_headers, Mapping | None):
            headers: dict[str, Any] = {DEDUPE_SCOPE: "kind"} if is_deduped else {}
            # A running job may forward its headers to a new job, but its `TYPED` header describes the old arguments.
            headers |= {name: value for name, value in (caller_headers or {}).items() if name != TYPED}
            if converted_args:
                headers[TYPED] = header_of(converted_args, is_typed=bool(self.typed))
            options["headers"] = headers
        if declared_options := self.limits.declared:
            final_headers: object = options.get("headers") or {}  # `enqueue` rejects headers that are not a mapping.
            if isinstance(final_headers, Mapping) and not is_evident(
                declared_options, options.get("sink"), options.get("key"), final_headers
            ):
                options["headers"] = {**final_headers, MARK: True}
        return payload, options

    def _check_arguments(self, positional_count: int, /, *names: str) -> None:
        """Raise `TypeError` unless the function accepts this many positional arguments and these keywords."""
        try:
            self.signature.bind(*[None] * positional_count, **dict.fromkeys(names))
        except TypeError as error:
            raise TypeError(f"{self.kind}(): {error}") from None

    def _hint_at_connection(self, error: Exception, conn: object, method: str) -> None:
        """Add an example of a correct call to the error's text, if the first argument is not a connection."""
        if len(error.args) == 1 and not isinstance(error, InvalidMessage) and not _is_connection(conn):
            correct_call = (
                f"{self.kind}.{method}(conn, …), or in Django {self.kind}.{method.replace('enqueue', 'delay')}(…)"
            )
            error.args = (f"{error.args[0]}. The connection comes first: call {correct_call}",)

    def __reduce__(self) -> str:
        return self.function.__qualname__  # Pickle the job by name, like a function.

    def __repr__(self) -> str:
        return f"<job {self.kind}>"


class _Decorator(Protocol):
    def __call__[**P, R](self, function: Callable[P, R], /) -> JobFunction[P, R]: ...


@overload
def job[**P, R](function: Callable[P, R], /) -> JobFunction[P, R]: ...
@overload
def job(
    *,
    kind: str | None = ...,
    timeout: str | float | timedelta | None = ...,
    queue: str | None = ...,
    backoff: BackoffOptions | None = ...,
    reject_on: type[BaseException] | Iterable[type[BaseException]] = ...,
    typed: bool | None = ...,
    **options: Unpack[JobOptions],
) -> _Decorator: ...
def job(
    function: Callable[..., Any] | None = None,
    /,
    *,
    kind: str | None = None,
    timeout: str | float | timedelta | None = None,
    queue: str | None = None,
    backoff: BackoffOptions | None = None,
    reject_on: type[BaseException] | Iterable[type[BaseException]] = (),
    typed: bool | None = None,
    **options: Unpack[JobOptions],
) -> Any:
    """Make a plain or async function a job: `@job`, or `@job(max_attempts=5, timeout="30s")`.

    Args:
        kind: the kind of the job's messages. The default is the function's name without its module, so you can move the
            function to another module.
        timeout: the time limit of one run, such as "30s"; a number is seconds. Default: the sink's.
        queue: the name of the local sink that runs the job, such as "slow". Default: the routes decide.
        backoff: the bounds of the random delay before a retry: `{"base": "10s", "max": "1h"}`. The first bound is
            `base` (1s), and doubles with each attempt up to `max` (10m). Default: the sink's.
        reject_on: the exceptions that are not worth a retry, with their subclasses. They make the job dead at once.
        typed: False passes the arguments as plain JSON, whatever their annotations say. By default, they are converted
            to their annotated types, whoever wrote the job. True also refuses a value that would arrive changed, such
            as a tuple without an annotation, and converts text for a union such as `UUID | str`.
        options: defaults for the options of `relay.enqueue`, such as `max_attempts` and `priority`.

    Raises:
        UsageError: an argument is invalid, another job has this kind, or the function cannot be a job.
        InvalidMessage: an option is invalid.
    """

    def decorate[**P, R](function: Callable[P, R]) -> JobFunction[P, R]:
        if not (name := kind or getattr(function, "__name__", None)):
            raise UsageError('@job: expected a function with a name, or the keyword argument kind="…"')
        check_names("job", options)
        if not isinstance(typed, bool | None):
            raise UsageError(f"typed: expected True or False, got {typed!r}")
        (row,) = one_row("job", Job, {"kind": name, "args": {}, **_message_fields(options)})
        limits = Limits(None if timeout is None else seconds_of(timeout, "timeout"), options.get("max_attempts"))
        limits = limits._replace(declared=_declared_options(row, options.get("headers"), queue_of(queue, options)))
        definition = JobFunction(function, name, limits, options)
        definition.queue = queue_of(queue, options)
        definition.backoff = backoff_of(backoff)
        definition.reject_on = exceptions_of(reject_on)
        definition.typed = typed
        _check_function(definition)
        _check_kind(definition)
        imported_jobs[name] = definition
        for text in option_warnings(definition, options):
            warnings.warn(f"job {name}: {text}", FutureWarning, stacklevel=2)
        return definition

    return decorate if function is None else decorate(function)


def _declared_options(row: NewRow, declared_headers: Mapping[str, Any] | None, queue: str | None) -> Declared:
    """Return the options that a worker applies to the job's messages. `row` is built from the decorator's options."""
    # Keep only the declared headers. The row may also have the trace context that was active during the import.
    headers = {
        name: value for name, value in json.loads(row.headers or "{}").items() if name in (declared_headers or {})
    }
    if row.dedupe_key is not None:
        headers[DEDUPE_SCOPE] = "kind"
    values = row._asdict() | {"queue": queue, "headers": headers}
    return {name: value for name, value in values.items() if name in OPTIONS and value not in (None, {})}


def _message_fields(options: JobOptions) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name != "require_transaction"}


def _is_connection(conn: object) -> bool:
    try:
        resolve(conn)
    except Exception:  # noqa: BLE001 - Django has an error of its own for an unknown alias
        return False
    return True


def _check_function(definition: JobDefinition) -> None:
    if isgeneratorfunction(definition.function) or isasyncgenfunction(definition.function):
        raise UsageError(f"job {definition.kind}: expected a function without yield: a generator would never run")
    for parameter in definition.signature.parameters.values():
        if parameter.kind in (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL):
            raise UsageError(
                f"job {definition.kind}: expected arguments that the payload can hold by name, got {parameter}"
            )


def _check_kind(definition: JobDefinition) -> None:
    """Reject a second function with the same kind, because a worker would run one function for both jobs."""
    name, module = (getattr(definition.function, key, "") for key in ("__qualname__", "__module__"))
    file = getattr(sys.modules.get(module), "__file__", None)
    if "<locals>" in name:
        return
    first_name, first_module, first_file = _first_definitions.setdefault(definition.kind, (name, module, file))
    # A module may be reloaded, or imported under two names, as a script is.
    if name != first_name or (module != first_module and file != first_file):
        raise UsageError(
            f'{first_module}.{first_name} and {module}.{name} both have the kind "{definition.kind}": '
            'give one of them a different kind, with @job(kind="…")'
        )
