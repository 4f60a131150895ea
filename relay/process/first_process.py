"""The duty of a container's first process: to collect the processes whose parents have ended.

A relay cannot do that itself, because waiting for any child would take exit codes away from jobs. So it forks, and the
first process does nothing else.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from typing import Final

FROM_KERNEL: Final = 0x80
"""Linux's `si_code` of a signal that no process has sent, such as that of Ctrl-C. The whole group gets such a one."""
FORWARDED_SIGNALS: Final = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
)


def leave_first_process() -> None:
    """Return in a child if this is process 1, which then ends with that child. Call this before any thread starts."""
    if os.getpid() != 1:
        return
    awaited_signals = {*FORWARDED_SIGNALS, signal.SIGCHLD}
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, awaited_signals)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if not (relay_pid := os.fork()):
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)
        return
    while True:
        signal_info = signal.sigwaitinfo(awaited_signals)
        if signal_info.si_signo != signal.SIGCHLD and signal_info.si_code != FROM_KERNEL:
            os.kill(relay_pid, signal_info.si_signo)
        with suppress(ChildProcessError):
            while (wait_result := os.waitpid(-1, os.WNOHANG))[0]:
                if wait_result[0] == relay_pid:
                    code = os.waitstatus_to_exitcode(wait_result[1])
                    os._exit(code if code >= 0 else 128 - code)
