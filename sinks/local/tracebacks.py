"""The words for an application's exception. Unless asked, they leave out its text, which may quote a payload."""

from __future__ import annotations

import importlib
import linecache
import os.path
import pkgutil
import sysconfig
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from traceback import walk_tb
from types import FrameType
from typing import Final, NamedTuple

from sinks.basics.start_folder import START_FOLDER
from sinks.contract.outcomes import LONGEST_TRACEBACK
from sinks.local.last_stack import Stack
from sinks.local.message import JobFailure

MOST_EXCEPTIONS: Final = 20
"""The most exceptions of a chain or a group that a traceback has."""
LONGEST_TEXT: Final = 2000
"""The most characters of an exception's text, with its notes, that a traceback has."""
LONGEST_LINE: Final = 200
_DETAILS: Final = ((60, LONGEST_TEXT), (24, 1000), (8, 300), (2, 100))
"""Ever smaller limits on each exception's frames and text. A traceback uses the first pair with which it fits."""

_STACK: Final = "_relay_stack"
_ROOT: Final = Path(__file__).parents[2]
_OURS: Final = (f"{_ROOT}/sinks/", f"{_ROOT}/relay/", str(importlib.__file__), pkgutil.__file__, "<frozen ")
_STANDARD_LIBRARY: Final = f"{sysconfig.get_path('stdlib')}/"
_CALLERS: Final = frozenset({"asgiref", "django", "django_tasks", "ddtrace", "opentelemetry", "sentry_sdk", "wrapt"})
"""The packages that wrap a job's function, so that their frames come before the application's."""


class _Frame(NamedTuple):
    file: str
    line: int
    function: str
    package: str

    @property
    def is_installed(self) -> bool:
        return "/site-packages/" in self.file or "/dist-packages/" in self.file

    @property
    def may_be_the_application(self) -> bool:
        return self.package not in _CALLERS and (
            self.is_installed or not self.file.startswith((_STANDARD_LIBRARY, "<"))
        )


def describe_error(error: BaseException) -> str:
    """Return an exception's type and its location in the application: `KeyError at shop/jobs.py:7`."""
    if isinstance(error, JobFailure):
        return str(error)
    frames = [frame for frame in _frames(error) if not frame.file.startswith("<")]
    own = _own(frames) or frames
    places = list(dict.fromkeys(map(_place, own[:1] + own[-1:])))
    return f"{type(error).__name__} at {', from '.join(places)}" if places else type(error).__name__


def format_error(error: BaseException, *, with_text: bool) -> str:
    """Return the frames of an exception, and then those of its causes and of the members of a group.

    The result has at most `LONGEST_TRACEBACK` characters.
    """
    chain = list(islice(_chain(error), MOST_EXCEPTIONS + 1))
    parts = [(heading, _frames(one), _name(one), _text(one, with_text)) for heading, one in chain[:MOST_EXCEPTIONS]]
    whole = ""
    for most_frames, longest_text in _DETAILS:
        texts = [
            f"{heading} (most recent call last):\n{_format_frames(frames, most_frames)}{name}{_cut(text, longest_text)}"
            for heading, frames, name, text in parts
        ]
        whole = "\n\n".join(texts + ["[Further exceptions are left out]"] * (len(chain) > MOST_EXCEPTIONS))
        if len(whole) <= LONGEST_TRACEBACK:
            break
    return whole[:LONGEST_TRACEBACK]


def with_stack(failure: JobFailure, stack: Stack) -> JobFailure:
    """Return a failure with the frames of a process that is gone, in place of a traceback. A pickle keeps them."""
    vars(failure)[_STACK] = [_Frame(*frame, Path(frame[0]).parent.name) for frame in stack]
    return failure


def release_frames(error: BaseException) -> None:
    """Drop the tracebacks of a handled exception. They form a cycle, which would keep the job's variables alive."""
    for one in chain_of(error):
        BaseException.with_traceback(one, None)  # A frozen dataclass refuses an assignment.


def chain_of(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception and all that it refers to, also a context that it suppresses."""
    return (one for _, one in _chain(error, hidden=True))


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


def _frames(error: BaseException) -> list[_Frame]:
    """Return an exception's frames from the application's first one on, without ours."""
    frames = [
        _Frame(frame.f_code.co_filename, line or 0, frame.f_code.co_name, _package(frame))
        for frame, line in walk_tb(error.__traceback__)
    ]
    frames = [frame for frame in frames or vars(error).get(_STACK, ()) if not frame.file.startswith(_OURS)]
    return frames[next((at for at, frame in enumerate(frames) if frame.may_be_the_application), 0) :]


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _own(frames: list[_Frame]) -> list[_Frame]:
    """Return the application's frames. If it is installed like a library, they are those of the first package."""
    possible = [frame for frame in frames if frame.may_be_the_application]
    beside_libraries = [frame for frame in possible if not frame.is_installed]
    return beside_libraries or [frame for frame in possible if frame.package == possible[0].package]


def _format_frames(frames: list[_Frame], most: int) -> str:
    """Return the lines of at most so many frames. It prefers the first, the last and the application's frames."""
    own = set(_own(frames)) if len(frames) > most else ()
    last = len(frames) - 1
    ranked = sorted(range(len(frames)), key=lambda at: (at < last and frames[at] not in own, min(at, last - at)))
    lines, expected = [], 0
    for at in sorted(ranked[:most]):
        if at > expected:
            lines.append(f"  [Frames left out: {at - expected}]\n")
        frame, expected = frames[at], at + 1
        lines.append(f'  File "{_escaped(frame.file)}", line {frame.line}, in {_escaped(frame.function)}\n')
        # Code that was generated, as from a template, may have been made of a payload.
        is_source = frame.file.endswith(".py") and os.path.isfile(frame.file)
        if is_source and (source := linecache.getline(frame.file, frame.line).strip()):
            lines.append(f"    {_escaped(source)}\n")
    return "".join(lines)


def _name(error: BaseException) -> str:
    return _escaped(f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins."))


def _text(error: BaseException, with_text: bool) -> str:
    """Return what follows an exception's name: its text and its notes."""
    if not (with_text or isinstance(error, JobFailure)):
        return ""
    try:
        notes = islice(getattr(error, "__notes__", ()), MOST_EXCEPTIONS) if with_text else ()
        text, *more = (_escaped(str(one), LONGEST_TEXT) for one in (error, *notes))
    except BaseException:  # noqa: BLE001 - `__str__` is the application's code
        return ": (unreadable)"
    return "\n  Note: ".join([f": {text}" if text else "", *more])


def _escaped(text: str, longest: int = LONGEST_LINE) -> str:
    """Return a text as one short line. A payload must neither forge a line of the log, nor control a terminal."""
    text = text[: longest + 1]
    return _cut(text if text.isprintable() else "".join(c if c.isprintable() else repr(c)[1:-1] for c in text), longest)


def _cut(text: str, longest: int) -> str:
    return text if len(text) <= longest else f"{text[: longest - 1]}…"


def _place(frame: _Frame) -> str:
    path = Path(frame.file)
    try:
        path = path.relative_to(START_FOLDER.path())
    except (ValueError, OSError):
        path = Path(*path.parts[-2:])
    return f"{path}:{frame.line}"
