"""The stack of a child process, for a job that has to be killed and so leaves no traceback.

The stack is written by a signal handler in C, so it needs neither the GIL nor the job's help.
"""

import faulthandler
import os
import re
import signal
from contextlib import suppress
from typing import Final

SIGNAL: Final = signal.SIGWINCH
"""A signal that a process without a terminal has no other use for."""
MAX_BYTES: Final = 2**16
_FRAME: Final = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)

Stack = list[tuple[str, int, str]]
"""The file, the line and the function of each frame, outermost first."""


def new_pipe() -> tuple[int, int]:
    """Return the parent's and the child's end of a pipe for the stack. Neither ever blocks."""
    ends = os.pipe()
    for end in ends:
        os.set_blocking(end, False)
    return ends


def write_on_request(pipe: int) -> None:
    """Make the child write its stack to `pipe` whenever the parent calls `request`.

    Linux delivers the signal to the main thread, which is the thread that runs the job.
    """
    os.set_inheritable(pipe, False)
    faulthandler.register(SIGNAL, pipe, all_threads=False)


def request(pid: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.kill(pid, SIGNAL)


def read(pipe: int) -> Stack:
    """Return the last stack that the child wrote, or an empty list."""
    try:
        text = os.read(pipe, MAX_BYTES).decode(errors="replace").rpartition("Stack (")[2]
    except BlockingIOError:
        return []
    return [(file, int(line), function) for file, line, function in reversed(_FRAME.findall(text))]
