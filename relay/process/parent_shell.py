"""Warns at startup if a shell sits between the relay and its process supervisor.

The supervisor signals only the shell, which does not forward signals. So each deployment would kill the relay and its
jobs.
"""

import signal
from pathlib import Path
from typing import Final

from relay.runtime.log import log

SHELLS: Final = ("sh", "ash", "bash", "dash", "zsh")


def warn_of_parent_shell(parent_pid: int, proc: Path = Path("/proc")) -> None:
    """Log a warning if the parent process is a shell without a trap for SIGTERM, and is process 1 or its child."""
    try:
        lines = (proc / str(parent_pid) / "status").read_text(errors="replace").splitlines()
        status = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
        has_trap = int(status["SigCgt"], 16) >> (signal.SIGTERM - 1) & 1
        swallows_signals = status["Name"] in SHELLS and (parent_pid == 1 or status["PPid"] == "1") and not has_trap
    except OSError, KeyError:  # This is not Linux, or a sandbox hides these fields.
        return
    if swallows_signals:
        log.warning(
            "a shell will keep the stop signal from the relay: start it with `exec relay run`",
            code="started_by_shell",
            see="relay docs operations/deploy.md#graceful-shutdown",
        )
