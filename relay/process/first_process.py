"""Reaps orphaned processes when the relay is started as PID 1 of a container.

The relay cannot reap them itself, because waiting for any child would steal the exit codes of jobs' subprocesses. So
the process forks. The child runs the relay, and PID 1 only reaps orphans and forwards signals.
"""

import os
import signal
from contextlib import suppress
from typing import Final

FROM_KERNEL: Final = 0x80
"""Linux's `si_code` for a signal from the kernel, such as Ctrl-C. The whole process group receives such a signal, so it
is not forwarded.
"""
FORWARDED_SIGNALS: Final = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
)


def leave_first_process() -> None:
    """If this is PID 1, fork and return only in the child. PID 1 exits when the child does. Call this before any thread
    starts.
    """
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
