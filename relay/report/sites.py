"""Finds the application's line behind a send. The application may itself be installed among its libraries."""

import linecache
import os
import sys
from collections.abc import Iterator
from itertools import islice
from types import FrameType
from typing import Final, NamedTuple

from relay.celery.transactions import awaiting_line

_LIBRARIES: Final = sys.stdlib_module_names | {
    "relay", "celery", "kombu", "vine", "billiard", "celery_once", "celery_singleton", "django", "asgiref", "anyio",
    "sqlalchemy", "ddtrace", "sentry_sdk", "opentelemetry", "newrelic", "wrapt", "pytest_django", "_pytest", "pytest",
    "pluggy", "flask", "werkzeug", "starlette", "fastapi", "rest_framework", "uvicorn", "gunicorn", "gevent", "click",
}  # fmt: skip
_STACK_BOUNDARIES: Final = ("build_tracer.<locals>.trace_task", "_Callback.__call__")
"""The functions that run a task or a callback. The search for callers stops at these functions."""
SEND_METHODS: Final = frozenset({"delay", "apply_async", "send_task", "delay_on_commit", "apply_async_on_commit"})
"""The methods that send a task. An application's override of such a method does not count as a call site."""
_DEPTH: Final = 8
"""The maximum number of lines that are recorded for one send."""


class Site(NamedTuple):
    path: str
    line: int

    def __str__(self) -> str:
        return f"{self.path.rpartition('site-packages' + os.sep)[2].removeprefix(os.getcwd() + os.sep)}:{self.line}"

    def is_accepted(self) -> bool:
        return "# outbox: ok" in linecache.getline(self.path, self.line)


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def callers() -> Iterator[FrameType]:
    """Yield the frames from here outwards, up to the start of the running task, callback or `sync_to_async` call."""
    frame: FrameType | None = sys._getframe(1)
    while frame:
        yield frame
        if frame.f_code.co_qualname in _STACK_BOUNDARIES or module_of(frame) == "asgiref.sync":
            return
        frame = frame.f_back


def call_site(*, with_overrides: bool = False) -> Site | None:
    return next(_application_lines(with_overrides=with_overrides), None)


def call_stack() -> tuple[Site, ...]:
    """Return the call site and the lines that led to it. The site may be in a wrapper that many callers share."""
    return tuple(islice(_application_lines(with_overrides=False), _DEPTH))


def _application_lines(*, with_overrides: bool) -> Iterator[Site]:
    """Yield the application's lines among `callers`, and then the line that awaits this thread."""
    frame = None
    for frame in callers():
        is_override = (
            not SEND_METHODS.isdisjoint(frame.f_code.co_qualname.split(".")) or frame.f_code.co_name == "apply"
        )
        if module_of(frame).partition(".")[0] not in _LIBRARIES and (with_overrides or not is_override):
            yield Site(frame.f_code.co_filename, frame.f_lineno)
    if frame and frame.f_code.co_qualname in _STACK_BOUNDARIES:
        return
    if awaiting := awaiting_line.get():
        yield Site(*awaiting)


def celery_functions() -> set[str]:
    return {frame.f_code.co_name for frame in callers() if module_of(frame).startswith("celery.")}


def is_sent_by_celery() -> bool:
    """Return whether Celery itself is sending: a retry, a task of beat, or the next step of a workflow."""
    functions = celery_functions()
    return bool(functions & {"retry", "replace", "apply_entry"}) or ("trace_task" in functions and call_site() is None)
