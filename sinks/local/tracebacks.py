"""The words for an application's exception. They leave out its text, which may quote a payload."""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Iterator
from pathlib import Path
from traceback import FrameSummary, extract_tb, format_list
from typing import Final

from sinks.local.message import JobFailure

MOST_EXCEPTIONS: Final = 20
"""The most exceptions of a chain or a group that are logged."""
LONGEST_TEXT: Final = 2000
"""The most characters of an exception's text that are logged."""

_NOT_THE_APPLICATION: Final = (f"{Path(__file__).parent}/", str(importlib.__file__), pkgutil.__file__, "<frozen ")


def describe_error(error: BaseException) -> str:
    """Return an exception's type and location: `KeyError at shop/jobs.py:7`."""
    if isinstance(error, JobFailure):
        return str(error)
    places = list(dict.fromkeys(_place(frame) for frame in _frames(error) if not frame.filename.startswith("<")))
    if not places:
        return type(error).__name__
    return f"{type(error).__name__} at {places[0]}" + (f", from {places[-1]}" if len(places) > 1 else "")


def format_error(error: BaseException, *, with_text: bool) -> str:
    """Return the frames of an exception, and then those of its causes and of the members of a group."""
    parts = []
    for heading, one in list(_chain(error))[:MOST_EXCEPTIONS]:
        text = f": {_text(one)}" if with_text or isinstance(one, JobFailure) else ""
        parts.append(f"{heading} (most recent call last):\n{''.join(format_list(_frames(one)))}{_name(one)}{text}")
    hint = "" if with_text or isinstance(error, JobFailure) else "\n(log_error_text = true adds the exception's text)"
    return "\n\n".join(parts) + hint


def release_frames(error: BaseException) -> None:
    """Drop the tracebacks of a handled exception. They form a cycle, which would keep the job's variables alive."""
    for _, one in _chain(error, hidden=True):
        one.__traceback__ = None


def _chain(error: BaseException, *, hidden: bool = False) -> Iterator[tuple[str, BaseException]]:
    """Yield an exception and all that it refers to, each once and with a heading."""
    left: list[tuple[str, BaseException | None]] = [("Traceback", error)]
    seen = set()
    while left:
        heading, one = left.pop()
        if one is None or id(one) in seen:
            continue
        seen.add(id(one))
        yield heading, one
        left.append(("Raised while handling", one.__context__ if hidden or not one.__suppress_context__ else None))
        left.append(("Caused by", one.__cause__))
        if isinstance(one, BaseExceptionGroup):
            left += [("In this group", member) for member in reversed(one.exceptions)]


def _frames(error: BaseException) -> list[FrameSummary]:
    return [frame for frame in extract_tb(error.__traceback__) if not frame.filename.startswith(_NOT_THE_APPLICATION)]


def _name(error: BaseException) -> str:
    return f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")


def _text(error: BaseException) -> str:
    try:
        text = str(error)[:LONGEST_TEXT]
    except Exception:  # noqa: BLE001 - `__str__` is the application's code
        return "(unreadable)"
    # A payload must neither forge a line of the log, nor control a terminal.
    return "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)


def _place(frame: FrameSummary) -> str:
    path = Path(frame.filename)
    try:
        path = path.relative_to(Path.cwd())
    except (ValueError, OSError):
        path = Path(*path.parts[-2:])
    return f"{path}:{frame.lineno}"
