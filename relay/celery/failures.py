"""Classifies a failed write on a private connection as an outage, a database refusal, or a Python error."""

from traceback import format_tb, walk_tb
from typing import Final, Literal

from relay.errors import DatabaseUnavailable

Cause = Literal["unavailable", "refused", "error"]

_DRIVERS: Final = ("psycopg", "asyncpg")
_VALUE_ERROR_CLASSES: Final = ("22", "23", "54", "P0")
"""The classes of SQLSTATE that blame the values in one statement."""
_OBJECT_ERROR_STATES: Final = ("3F000", "42501", "42703", "42704", "42883", "42P01")
"""The SQLSTATEs of a missing privilege or object. Their messages quote only names."""
_TEXTS: Final = {
    "unavailable": "the database is unavailable",
    "refused": "the database refuses the write",
    "error": "the outbox's connection has raised an error",
}


class NoAnswer(TimeoutError):
    """The time for a step has run out."""


class Unreachable(DatabaseUnavailable):
    """A statement outside any transaction of the application has failed."""

    cause: Cause = "unavailable"
    may_quote_task = True
    """True if the text of the original error may have a task's arguments."""


class Skipped(Unreachable):
    """The write was not attempted, because the database failed a moment ago."""


def unreachable(error: BaseException, *, may_quote_task: bool) -> Unreachable:
    """Return the exception for the caller. Its text omits the original message, which may quote a task."""
    cause = cause_of(error)
    state = sqlstate_of(error)
    details = type(error).__name__
    if state:
        details += f", SQLSTATE {state}"
    failure = Unreachable(f"{_TEXTS[cause]} ({details})")
    failure.cause = cause
    failure.may_quote_task = may_quote_task
    failure.__cause__ = error
    return failure


def cause_of(error: BaseException) -> Cause:
    classes = {cls.__name__ for cls in type(error).__mro__}
    if isinstance(error, OSError):
        # asyncpg raises network errors as `OSError`, but so may a hook that fetches a password. The traceback shows
        # which of them failed.
        modules = (str(frame.f_globals.get("__name__")) for frame, _ in walk_tb(error.__traceback__))
        is_outage = isinstance(error, NoAnswer) or any(module.startswith(_DRIVERS) for module in modules)
        return "unavailable" if is_outage else "error"
    if not is_database_error(error):
        return "error"
    if state := sqlstate_of(error):
        return "refused" if state.startswith(_VALUE_ERROR_CLASSES + _OBJECT_ERROR_STATES) else "unavailable"
    is_mistake = "ProgrammingError" in classes or ("SQLAlchemyError" in classes and "DBAPIError" not in classes)
    return "error" if is_mistake else "unavailable"


def is_database_error(error: BaseException) -> bool:
    """Return whether the error comes from the database, its libraries or the network."""
    libraries = (*_DRIVERS, "sqlalchemy", "django.db")
    return isinstance(error, OSError) or any(cls.__module__.startswith(libraries) for cls in type(error).__mro__)


def sqlstate_of(error: BaseException | None) -> str:
    """Return the SQLSTATE of an error or its cause, or an empty text."""
    if error is None:
        return ""
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or sqlstate_of(error.__cause__)


def summary_of(error: BaseException) -> str:
    """Return the class of an error and the first line of its text. Further lines quote statements and rows."""
    first_line = str(error).strip().partition("\n")[0]
    return f"{type(error).__name__}: {first_line}"


def traceback_of(failure: Unreachable) -> str:
    """Return the traceback of the original error, with its text only if that cannot quote a task."""
    error = failure.__cause__ or failure
    is_safe = not failure.may_quote_task or (failure.cause == "refused" and sqlstate_of(error) in _OBJECT_ERROR_STATES)
    last_line = summary_of(error) if is_safe else type(error).__name__
    return "".join(["Traceback (most recent call last):\n", *format_tb(error.__traceback__), last_line])
