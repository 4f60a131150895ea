"""Classifies the frames of a job's stack. A stack is a list of frames, innermost first."""

from __future__ import annotations

import os
import sysconfig
import weakref
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Final

from sinks.local.safe_points import safe_points_of

if TYPE_CHECKING:
    from sinks.local.options import LocalOptions

SHARED_STATE_MODULES: Final = tuple(
    f"{name}."
    for name in (
        *("logging", "importlib", "_frozen_importlib", "_frozen_importlib_external", "zipimport"),
        *("threading", "queue", "concurrent.futures", "multiprocessing", "weakref", "_weakrefset"),
        *(
            "structlog._output",
            "loguru._handler",
            "psycopg_pool",
            "psycopg2.pool",
            "sqlalchemy.pool",
            "sqlalchemy.util.queue",
        ),
        *("urllib3.connectionpool", "urllib3.poolmanager", "urllib3._collections", "httpcore", "redis.connection"),
    )
)
"""The modules whose locks or pools all jobs share. A job is never interrupted while such a module is on its stack, so
do not list a module that wraps whole jobs.
"""

_RELAY_PATHS: Final = tuple(f"{Path(__file__).parents[2] / name}{os.sep}" for name in ("sinks", "relay"))
_STDLIB_PATHS: Final = ("<", sysconfig.get_path("stdlib") + os.sep)
_SITE_PACKAGES: Final = (f"{os.sep}site-packages{os.sep}", f"{os.sep}dist-packages{os.sep}")


def packages_of(options: LocalOptions) -> frozenset[str]:
    """Return the top-level packages of a sink's modules, and that of Django's settings."""
    names = [*options.jobs, *options.handlers.values(), os.environ.get("DJANGO_SETTINGS_MODULE", "")]
    return frozenset(name.partition(":")[0].partition(".")[0] for name in names if name)


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def is_relay_frame(frame: FrameType) -> bool:
    return frame.f_code.co_filename.startswith(_RELAY_PATHS)


def is_application(frame: FrameType, packages: Collection[str] = ()) -> bool:
    """Return whether a frame runs application code: code in `packages`, or outside all installed libraries."""
    file = frame.f_code.co_filename
    is_library = file.startswith(_STDLIB_PATHS) or any(folder in file for folder in _SITE_PACKAGES)
    return not is_relay_frame(frame) and (not is_library or module_of(frame).partition(".")[0] in packages)


def uses_shared_state(stack: Iterable[FrameType]) -> bool:
    """Return whether a stack may be in the middle of changing state that other jobs share."""
    return any(f"{module_of(frame)}.".startswith(SHARED_STATE_MODULES) for frame in stack)


def is_finalizing(stack: Iterable[FrameType]) -> bool:
    """Return whether a stack is inside a finalizer, where Python would swallow an exception."""
    for frame in stack:
        code = frame.f_code
        # A weak reference's callback gets that reference, which is dead by then.
        arguments = (frame.f_locals.get(name) for name in code.co_varnames[: code.co_argcount])
        if code.co_name == "__del__" or any(issubclass(type(arg), weakref.ref) and arg() is None for arg in arguments):  # type: ignore[misc]
            return True
    return False


def may_commit(frame: FrameType, offset: int, packages: Collection[str]) -> bool:
    """Return whether a frame may commit a transaction at this offset, as at the end of the application's `with`."""
    # A decorator such as `@transaction.atomic` has its `with` block in contextlib.
    is_app_code = is_application(frame, packages) or module_of(frame) == "contextlib"
    return frame.f_code.co_name == "commit" or (is_app_code and offset in safe_points_of(frame.f_code).cleanup)


def is_cleaning_up(stack: Sequence[FrameType], offset: int | None = None) -> bool:
    """Return whether a stack is in a `finally` or `except` block, or enters or leaves a `with` block.

    Args:
        offset: the bytecode offset to check in the innermost frame, instead of its current offset.
    """
    for depth, frame in enumerate(stack):
        if frame.f_code.co_name in ("__enter__", "__aenter__"):
            return True
        frame_offset = offset if depth == 0 and offset is not None else frame.f_lasti
        if frame_offset in safe_points_of(frame.f_code).cleanup:
            return True
    return False
