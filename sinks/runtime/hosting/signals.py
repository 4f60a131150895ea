"""Signal handlers that a fork does not inherit. `multiprocessing` needs that, as it ends its workers with SIGTERM."""

import os
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

_relay_handlers: dict[int, Any] = {}
_forking = threading.local()


def handle(number: int, handler: Callable[[int, FrameType | None], None]) -> None:
    """Set a signal's handler for this process alone."""
    signal.signal(number, handler)
    _relay_handlers[number] = handler


def _block() -> None:
    # Python would drop a signal that reaches the new process before its handlers are reset.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, list(_relay_handlers))


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset() -> None:
    for number, handler in _relay_handlers.items():
        if signal.getsignal(number) == handler:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    _relay_handlers.clear()
    _unblock()


os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset)
