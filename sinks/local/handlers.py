"""Imports an application's jobs, handlers and hooks, and finds the handler of a message's kind."""

import pkgutil
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from types import FunctionType
from typing import Any, Final, NamedTuple

from sinks.basics.patterns import matches
from sinks.basics.start_folder import START_FOLDER
from sinks.local.arguments.names import signature_of
from sinks.local.definition import JobDefinition, Limits
from sinks.local.message import Message
from sinks.local.options import HOOKS, LocalOptions
from sinks.local.tracebacks import describe_error, format_error

NO_JOBS: Final = "expected a module with functions that have @job; of a package, list each module"


class NotImportable(Exception):
    """A function of the application cannot be used. The text names the function and the cause."""

    def trace(self, options: LocalOptions) -> str | None:
        """Return the cause's traceback. It is only logged, whereas the error's text is also stored and served."""
        return None if self.__cause__ is None else format_error(self.__cause__, with_text=options.log_error_text)


class Handler(NamedTuple):
    """The application's function for a kind."""

    run: Callable[[Message], Any]
    is_async: bool = False
    limits: Limits = Limits()
    reject_on: tuple[type[BaseException], ...] = ()


class HandlerMap[T]:
    """Looks up an entry by kind. An exact match wins, and then the first matching pattern. In a pattern, `*` matches
    any characters, and `?` matches one character.
    """

    def __init__(self, by_kind: Mapping[str, T]) -> None:
        self.by_kind = dict(by_kind)
        self._patterns = [(kind, entry) for kind, entry in by_kind.items() if {"*", "?"} & {*kind}]
        self.handler = lru_cache(1024)(self._find)
        """Returns the entry of a kind; None if nothing matches."""

    def _find(self, kind: str) -> T | None:
        exact_entry = self.by_kind.get(kind)
        return exact_entry or next((entry for pattern, entry in self._patterns if matches(pattern, kind)), None)


class Application(NamedTuple):
    """The functions that a sink's options name."""

    handlers: HandlerMap[Handler]
    hooks: Mapping[str, Callable[..., Any]]
    """The hooks that are set, by their keys. Each may be async."""


def load(options: LocalOptions) -> Application:
    """Import the jobs, handlers and hooks that a sink's options name. Adds the start folder to `sys.path`.

    Raises:
        NotImportable: an import fails, or gives something that could never run a message.
    """
    START_FOLDER.add_to_import_path()
    hooks = {
        key: _validate_function(f"{key} {name}", _import_object(key, name), HOOKS[key])
        for key, name in options.hooks().items()
    }
    handlers = {job.kind: _handler_for_job(job) for job in _import_jobs(options.jobs)}
    for kind, name in options.handlers.items():
        target = _import_object("handler", name)
        if isinstance(target, JobDefinition):
            handlers[kind] = _handler_for_job(target)
        else:
            handlers[kind] = Handler(_validate_function(f"handler {name}", target, 1), iscoroutinefunction(target))
    return Application(HandlerMap(handlers), hooks)


def _handler_for_job(job: JobDefinition) -> Handler:
    limits = job.limits._replace(backoff=job.backoff, has_reject_on=bool(job.reject_on))
    return Handler(job.run, iscoroutinefunction(job.function), limits, reject_on=job.reject_on)


def _import_jobs(modules: tuple[str, ...]) -> Iterator[JobDefinition]:
    for name in modules:
        # `isinstance` would evaluate lazy objects, such as Django's settings and Flask's proxies.
        values = list(vars(_import_object("jobs", name)).values())
        jobs = [value for value in values if issubclass(type(value), JobDefinition)]
        for wrapped_job in (vars(value).get("__wrapped__") for value in values if type(value) is FunctionType):
            if isinstance(wrapped_job, JobDefinition) and wrapped_job not in jobs:
                raise NotImportable(f"jobs {name}: expected @job above the other decorators of {wrapped_job.kind}")
        if not jobs:
            raise NotImportable(f"jobs {name}: {NO_JOBS}")
        yield from jobs


def _import_object(key: str, name: str) -> Any:
    try:
        return pkgutil.resolve_name(name if ":" in name else f"{name}:")
    except BaseException as error:
        # These errors mention only code. Other errors may quote a secret that the module was reading.
        is_safe = (
            isinstance(error, ImportError | AttributeError | SyntaxError) or type(error).__module__ == "relay.errors"
        )
        cause = f"{type(error).__name__}: {error}" if is_safe else describe_error(error)
        raise NotImportable(f"{key} {name}: {cause}") from error


def _validate_function(name: str, target: Any, argument_count: int) -> Callable[..., Any]:
    """Check that `target` is a function that accepts `argument_count` positional arguments, and return it."""
    if not callable(target):
        raise NotImportable(f"{name}: expected a function, got {type(target).__name__}")
    function: Callable[..., Any] = target
    if isgeneratorfunction(function) or isasyncgenfunction(function):
        raise NotImportable(f"{name}: expected a function without yield: a generator would never run")
    try:
        # A decorator may supply arguments, so check the wrapper's signature and not the wrapped function's.
        function_signature = signature_of(function, follow_wrapped=False)
    except TypeError, ValueError:  # Some built-in functions have no signature.
        return function
    try:
        function_signature.bind(*[None] * argument_count)
    except TypeError as error:
        expected_arguments = ("no arguments", "the message", "the error and the message")[argument_count]
        raise NotImportable(f"{name}: expected a function that takes {expected_arguments}: {error}") from None
    return function
