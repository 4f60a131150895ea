"""The check `command`, which runs the operator's shell commands and passes if they exit with 0.

The commands are never stored. They may contain secrets, and write access to the database must not allow anyone to run
commands on this host.
"""

import os
import signal
import subprocess
from collections.abc import Sequence

from relay.adopt.cutover.ramp.state import Check
from sinks.quantities import format_duration


def run_commands(commands: Sequence[str], adoption: str, share: int, timeout_s: float) -> Check:
    """Run the commands in turn until one fails. They inherit standard error, and their standard output is discarded."""
    env = {**os.environ, "RAMP_ADOPTION": adoption, "RAMP_SHARE": str(share)}
    for number, command in enumerate(commands, 1):
        name = f"--check number {number}" if len(commands) > 1 else "--check"
        with subprocess.Popen(  # noqa: S602 - the operator supplied the command
            command, shell=True, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, start_new_session=True
        ) as process:
            try:
                if code := process.wait(timeout_s):
                    return Check(name="command", result="fails", found=f"{name} exited with {code}")
            except subprocess.TimeoutExpired:
                finding = f"{name} did not end within {format_duration(timeout_s)}"
                return Check(name="command", result="unknown", found=finding)
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)
    return Check(name="command", result="passes", found="--check exited with 0")
