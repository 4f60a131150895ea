"""Records when this process received a stop signal, to recognize job failures that the signal caused.

Heroku, terminals and some supervisors signal every process at once. That kills a job's subprocesses, and the job then
fails through no fault of its own.
"""

import math
import signal
import time
from subprocess import CalledProcessError
from typing import Final

AFTERMATH_S: Final = 10.0
"""Seconds after the signal during which failures are attributed to it. A subprocess may take a while to exit."""
DELAY_S: Final = 0.5
"""Seconds by which this process may notice the signal later than a job notices the end of its program."""
_CODES: Final = {code for number in (signal.SIGTERM, signal.SIGINT) for code in (-number, 128 + number)}
"""The return codes of a program that a stop signal has ended, as Python and as a shell give them."""


class StopSignal:
    """The `time.monotonic()` of the latest stop signal. There is no lock, because a signal handler sets it."""

    received_at = -math.inf

    def note(self) -> None:
        self.received_at = time.monotonic()

    def explains(self, error: BaseException) -> bool:
        """Return whether the signal may have caused a job's exception."""
        now = time.monotonic()
        is_expected = isinstance(error, CalledProcessError) and error.returncode in _CODES
        while self.received_at < now - AFTERMATH_S:
            if not is_expected or time.monotonic() > now + DELAY_S:
                return False
            time.sleep(0.01)
        return True


STOP_SIGNAL: Final = StopSignal()
