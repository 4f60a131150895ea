"""Formats an application's exceptions. Their text is omitted unless requested, because it may quote a payload."""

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

MAX_EXCEPTIONS: Final = 20
"""The maximum number of chained or grouped exceptions in a traceback."""
MAX_TEXT_LENGTH: Final = 2000
"""The maximum length of an exception's text and notes in a traceback."""
MAX_LINE_LENGTH: Final = 200
_DETAIL_LEVELS: Final = ((60, MAX_TEXT_LENGTH), (24, 1000), (8, 300), (2, 100))
"""Decreasing limits on each exception's frame count and text length. A traceback uses the first pair that fits."""

_STACK_ATTRIBUTE: Final = "_relay_stack"
_ROOT: Final = Path(__file__).parents[2]
_INTERNAL_PATHS: Final = (f"{_ROOT}/sinks/", f"{_ROOT}/relay/", str(importlib.__file__), pkgutil.__file__, "<frozen ")
_STANDARD_LIBRARY: Final = f"{sysconfig.get_path('stdlib')}/"
_WRAPPER_PACKAGES: Final = frozenset(
    {"asgiref", "django", "django_tasks", "ddtrace", "opentelemetry", "sentry_sdk", "wrapt"}
)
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
        return self.package not in _WRAPPER_PACKAGES and (
            self.is_installed or not self.file.startswith((_STANDARD_LIBRARY, "<"))
        )


def describe_error(error: BaseException) -> str:
    """Return an exception's type and its location in the application: `KeyError at shop/jobs.py:7`."""
    if isinstance(error, JobFailure):
        return str(error)
    frames = [frame for frame in _frames(error) if not frame.file.startswith("<")]
    app_frames = _application_frames(frames) or frames
    locations = list(dict.fromkeys(map(_location, app_frames[:1] + app_frames[-1:])))
    return f"{type(error).__name__} at {', from '.join(locations)}" if locations else type(error).__name__


def format_error(error: BaseException, *, with_text: bool) -> str:
    """Return the frames of an exception, and then those of its causes and of the members of a group.

    The result has at most `LONGEST_TRACEBACK` characters.
    """
    chain = list(islice(_chain(error), MAX_EXCEPTIONS + 1))
    parts = [(heading, _frames(exc), _type_name(exc), _text(exc, with_text)) for heading, exc in chain[:MAX_EXCEPTIONS]]
    traceback = ""
    for max_frames, max_length in _DETAIL_LEVELS:
        texts = [
            f"{heading} (most recent call last):\n{_format_frames(frames, max_frames)}{name}{_cut(text, max_length)}"
            for heading, frames, name, text in parts
        ]
        if len(chain) > MAX_EXCEPTIONS:
            texts.append("[Further exceptions are left out]")
        traceback = "\n\n".join(texts)
        if len(traceback) <= LONGEST_TRACEBACK:
            break
    return traceback[:LONGEST_TRACEBACK]


def with_stack(failure: JobFailure, stack: Stack) -> JobFailure:
    """Attach a dead process's stack to a failure, and return the failure. Unlike a traceback, it survives pickling."""
    vars(failure)[_STACK_ATTRIBUTE] = [_Frame(*frame, Path(frame[0]).parent.name) for frame in stack]
    return failure


def release_frames(error: BaseException) -> None:
    """Drop the tracebacks of a handled exception. They form a cycle, which would keep the job's variables alive."""
    for exc in chain_of(error):
        BaseException.with_traceback(exc, None)  # A frozen dataclass refuses an assignment.


def chain_of(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception with its causes, group members and contexts, including suppressed contexts."""
    return (exc for _, exc in _chain(error, include_suppressed=True))


def _chain(error: BaseException, *, include_suppressed: bool = False) -> Iterator[tuple[str, BaseException]]:
    """Yield an exception with its causes, group members and contexts, each once and with a heading."""
    pending: list[tuple[str, BaseException | None]] = [("Traceback", error)]
    seen = set()
    while pending:
        heading, exc = pending.pop()
        if exc is None or id(exc) in seen:
            continue
        seen.add(id(exc))
        yield heading, exc
        pending.append(
            ("Raised while handling", exc.__context__ if include_suppressed or not exc.__suppress_context__ else None)
        )
        pending.append(("Caused by", exc.__cause__))
        if isinstance(exc, BaseExceptionGroup):
            pending += [("In this group", member) for member in reversed(exc.exceptions)]


def _frames(error: BaseException) -> list[_Frame]:
    """Return an exception's frames, starting at the first application frame and omitting the relay's frames."""
    frames = [
        _Frame(frame.f_code.co_filename, line or 0, frame.f_code.co_name, _package(frame))
        for frame, line in walk_tb(error.__traceback__)
    ]
    if not frames:
        frames = vars(error).get(_STACK_ATTRIBUTE, [])
    frames = [frame for frame in frames if not frame.file.startswith(_INTERNAL_PATHS)]
    first_index = next((index for index, frame in enumerate(frames) if frame.may_be_the_application), 0)
    return frames[first_index:]


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _application_frames(frames: list[_Frame]) -> list[_Frame]:
    """Return the application's frames. If all code is installed, assume that the first package is the application."""
    candidates = [frame for frame in frames if frame.may_be_the_application]
    project_frames = [frame for frame in candidates if not frame.is_installed]
    return project_frames or [frame for frame in candidates if frame.package == candidates[0].package]


def _format_frames(frames: list[_Frame], max_frames: int) -> str:
    """Format at most `max_frames` frames, preferring the first, the last and the application's frames."""
    app_frames = set(_application_frames(frames)) if len(frames) > max_frames else ()
    last = len(frames) - 1

    def rank(index: int) -> tuple[bool, int]:
        is_preferred = index == last or frames[index] in app_frames
        distance_from_ends = min(index, last - index)
        return not is_preferred, distance_from_ends

    ranked_indexes = sorted(range(len(frames)), key=rank)
    lines = []
    next_index = 0
    for index in sorted(ranked_indexes[:max_frames]):
        if index > next_index:
            lines.append(f"  [Frames left out: {index - next_index}]\n")
        frame = frames[index]
        next_index = index + 1
        lines.append(f'  File "{_escaped(frame.file)}", line {frame.line}, in {_escaped(frame.function)}\n')
        # Quote only real source files, because generated code, such as a template's, may contain payload data.
        is_source = frame.file.endswith(".py") and os.path.isfile(frame.file)
        source = linecache.getline(frame.file, frame.line).strip() if is_source else ""
        if source:
            lines.append(f"    {_escaped(source)}\n")
    return "".join(lines)


def _type_name(error: BaseException) -> str:
    return _escaped(f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins."))


def _text(error: BaseException, with_text: bool) -> str:
    """Return an exception's text and notes, formatted to follow its type name."""
    if not (with_text or isinstance(error, JobFailure)):
        return ""
    try:
        notes = islice(getattr(error, "__notes__", ()), MAX_EXCEPTIONS) if with_text else ()
        text, *note_texts = (_escaped(str(part), MAX_TEXT_LENGTH) for part in (error, *notes))
    except BaseException:  # noqa: BLE001 - `__str__` is the application's code
        return ": (unreadable)"
    return "\n  Note: ".join([f": {text}" if text else "", *note_texts])


def _escaped(text: str, max_length: int = MAX_LINE_LENGTH) -> str:
    """Return a text as one short line. A payload must neither forge a line of the log, nor control a terminal."""
    text = text[: max_length + 1]
    if not text.isprintable():
        text = "".join(c if c.isprintable() else repr(c)[1:-1] for c in text)
    return _cut(text, max_length)


def _cut(text: str, max_length: int) -> str:
    return text if len(text) <= max_length else f"{text[: max_length - 1]}…"


def _location(frame: _Frame) -> str:
    path = Path(frame.file)
    try:
        path = path.relative_to(START_FOLDER.path())
    except ValueError, OSError:
        path = Path(*path.parts[-2:])
    return f"{path}:{frame.line}"
