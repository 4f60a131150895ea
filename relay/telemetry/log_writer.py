"""Writes log lines in a thread of its own, so that a log that nobody reads cannot stop a worker.

A caller waits until its line is written, so no line is lost in a crash. If that takes too long, the log counts as
stalled. Lines are then kept in memory up to a limit, and nobody waits for them.
"""

import os
import select
import threading
from collections import deque
from collections.abc import Callable
from typing import Final

WAIT_S: Final = 0.5
"""The longest time for which a caller waits for its line, in seconds."""
BUFFER_BYTES: Final = 4 * 2**20
"""The maximum number of bytes to buffer while the log is stalled."""


class LogWriter:
    """A text stream for `logging.StreamHandler`, which writes to a file descriptor. Thread-safe.

    It does not use `sys.stderr`, whose lock a stalled write would keep, even at the exit of the process.
    """

    def __init__(self, descriptor: int) -> None:
        self.dropped = 0
        """The number of lines that were never written."""
        self.on_dropped: Callable[[int], None] = lambda lines: None
        """Called in a new thread with the number of lost lines, once the log takes lines again."""
        self._descriptor = descriptor
        self.reset()
        os.register_at_fork(after_in_child=self.reset)

    def reset(self) -> None:
        """Start again with a new lock and no buffered lines. The next line starts a new thread.

        Call this only after a fork or just before the process exits, because the old thread is not stopped.
        """
        self._changed = threading.Condition()
        self._lines: deque[bytes] = deque()
        self._bytes = self._written = self._accepted = self._unreported = 0
        self._is_stalled = self._has_thread = False

    def write(self, text: str) -> None:
        line = text.encode(errors="backslashreplace")
        with self._changed:
            if self._lines and self._bytes + len(line) > BUFFER_BYTES:
                self.dropped += 1
                self._unreported += 1
                return
            if not self._has_thread:
                threading.Thread(target=self._run, name="log", daemon=True).start()
                self._has_thread = True
            self._lines.append(line)
            self._bytes += len(line)
            number = self._accepted + 1
            self._accepted = number
            self._changed.notify_all()
            if not self._is_stalled:
                self._is_stalled = not self._changed.wait_for(lambda: self._written >= number, WAIT_S)

    def flush(self) -> None:
        """Do nothing, because `write` has waited as long as it may."""

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
                line = self._lines[0]
            is_written = self._write_all(line)
            with self._changed:
                self._bytes -= len(self._lines.popleft())
                self._written += 1
                if not is_written:
                    self.dropped += 1
                self._changed.notify_all()
                if self._lines:
                    continue
                dropped_lines = self._unreported
                self._unreported = 0
                self._is_stalled = False
            if dropped_lines:
                # The callback writes a log line and waits for this thread, so it must run in another thread.
                threading.Thread(target=self.on_dropped, args=(dropped_lines,), name="log report", daemon=True).start()

    def _write_all(self, line: bytes) -> bool:
        """Write a line, however long that takes. Return False if the descriptor refuses it."""
        while line:
            try:
                line = line[os.write(self._descriptor, line) :]
            except BlockingIOError:
                select.select([], [self._descriptor], [])
            except OSError:
                return False
        return True


STANDARD_ERROR: Final = LogWriter(2)
