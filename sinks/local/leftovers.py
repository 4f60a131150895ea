"""Frees the resources that an interrupted synchronous job has left open, so that they do not block later jobs.

`except Exception` does not catch an interrupt, so a transaction may stay open in a thread-local session. After the
job's thread has ended, garbage collection rolls that transaction back.
"""

import gc
import math
import sys
import threading
import time
from contextlib import suppress
from traceback import clear_frames, walk_tb
from typing import Any, Final

from sinks.local.tracebacks import chain_of

_gc_lock: Final = threading.Lock()
_collected_at = -math.inf
"""The `time.monotonic()` at which the latest collection began."""


def free_leftovers(thread: threading.Thread, error: BaseException | None) -> None:
    """Wait for a job's thread to end. Then free the objects held by that thread and by the frames of `error`."""
    global _collected_at  # noqa: PLW0603
    thread.join()
    for chained_error in () if error is None else chain_of(error):
        _close_responses(chained_error)
        clear_frames(chained_error.__traceback__)
    freed_at = time.monotonic()
    with _gc_lock:  # Jobs often time out together, and one collection serves them all.
        if _collected_at <= freed_at:
            _collected_at = time.monotonic()
            gc.collect()


def _close_responses(error: BaseException) -> None:
    """Close the HTTP responses in an error's frames. Otherwise their connections never return to urllib3's pool."""
    for frame, _ in walk_tb(error.__traceback__):
        for value in list(frame.f_locals.values()):
            response: Any = value.raw if _is_instance(value, "requests", "Response") else value
            if _is_instance(response, "urllib3", "HTTPResponse") and response.connection is not None:
                with suppress(OSError):
                    response.close()
                response.release_conn()


def _is_instance(value: object, module: str, name: str) -> bool:
    # `isinstance` would evaluate a lazy object.
    return issubclass(type(value), getattr(sys.modules.get(module), name, ()))
