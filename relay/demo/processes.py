"""Starts the demo's child processes and threads, and always ends them. The relays run the real `relay run`."""

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.errors import RelayError

LOCALHOST = "127.0.0.1"
WAIT_TIMEOUT_S = 30.0
STOP_TIMEOUT_S = 10.0
CATCH_TIMEOUT_S = 5.0
LOG_LINES = 15
_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@contextmanager
def child(
    argv: Sequence[str],
    log: Path,
    environment: Mapping[str, str] | None = None,
    *,
    ended_by: signal.Signals = signal.SIGKILL,
    **identity: Any,
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a child process for the length of a `with` block, then signal it and wait for it to exit.

    Args:
        log: the file for its standard output and error.
        ended_by: the signal that stops the child. SIGKILL is the default, because the demo keeps no data.
        identity: `user`, `group` and `extra_groups`, to run it as another user.
    """
    with log.open("ab") as output:  # Appending lets the demo empty the log of a running child.
        # In a new session, Ctrl-C does not reach the child, so the demo can stop its children in order.
        process = subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=environment,
            start_new_session=True,
            cwd="/",
            **identity,
        )
    try:
        yield process
    finally:
        end(process, ended_by)


def end(process: subprocess.Popen[bytes], ended_by: signal.Signals = signal.SIGTERM) -> int:
    """Signal a process, kill it if it has not ended after `STOP_TIMEOUT_S`, and return its exit code."""
    process.send_signal(ended_by)
    try:
        return process.wait(STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        return process.wait()


@contextmanager
def threads(
    description: str, thread_count: int, work: Callable[[threading.Event], None]
) -> Iterator[Callable[[], bool]]:
    """Run `work` in `thread_count` threads during a `with` block. `description` names the work in errors.

    Yields a function that returns whether any thread is still running. Leaving the block sets the event that `work`
    receives, and waits for the threads.

    Raises:
        RelayError: a thread failed. Raised by that function, and at the end of the block.
    """
    stopping = threading.Event()

    def busy() -> bool:
        for run in runs:
            if not run.done():
                continue
            if error := run.exception():
                raise RelayError(f"{description} failed: {error}") from error
        return not all(run.done() for run in runs)

    with ThreadPoolExecutor(thread_count, description) as pool:
        runs = [pool.submit(work, stopping) for _ in range(thread_count)]
        try:
            yield busy
        finally:
            stopping.set()
    busy()


def wait_for(condition: Callable[[], object], description: str) -> None:
    """Poll until `condition` is true; an `OSError` from it means "not yet". `description` names the step in the error.

    Raises:
        RelayError: it took longer than `WAIT_TIMEOUT_S` seconds.
    """
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        with suppress(OSError):
            if condition():
                return
        if time.monotonic() > deadline:
            raise RelayError(f"{description} took longer than {WAIT_TIMEOUT_S:g} s")
        time.sleep(0.02)


def free_port() -> int:
    """Return a TCP port that nobody listens on now."""
    with socket.socket() as probe:
        probe.bind((LOCALHOST, 0))
        return int(probe.getsockname()[1])


def listens(port: int) -> bool:
    """Return True if a local server accepts connections on `port`; raise `OSError` if none does."""
    socket.create_connection((LOCALHOST, port), timeout=1).close()
    return True


@dataclass(frozen=True)
class Relay:
    """A `relay run` child process."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path

    def check(self) -> None:
        """Raise `RelayError` with the end of the relay's log if the relay has exited."""
        code = self.process.poll()
        if code is not None:
            lines = self.log.read_text(errors="replace").splitlines()[-LOG_LINES:]
            raise RelayError("\n".join([f"{self.name} ended with {code}; its log ends:", *lines]))

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Suspend the relay (SIGSTOP) for the length of a `with` block."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def kill_while_claiming(self, sinks: set[str], database: Database) -> dict[str, int]:
        """SIGKILL the relay while it has a claim for one of `sinks`, or else after `CATCH_TIMEOUT_S`.

        Returns:
            The number of claimed messages that the relay left behind, by sink.
        """
        deadline = time.monotonic() + CATCH_TIMEOUT_S
        while True:
            # Suspend it first, so that its claims cannot change before the kill.
            self.process.send_signal(signal.SIGSTOP)
            if self._claimed(database).keys() & sinks or time.monotonic() > deadline:
                self.process.kill()
                self.process.wait()
                return self._claimed(database)  # Read again: its last statement may have finished since.
            self.process.send_signal(signal.SIGCONT)
            time.sleep(0.01)

    def _claimed(self, database: Database) -> dict[str, int]:
        return dict(database.query(statement("demo/demo/held"), {"pid": str(self.process.pid)}))


@contextmanager
def relay(name: str, folder: Path, variables: Mapping[str, str], *arguments: str) -> Iterator[Relay]:
    """Run `relay run` with `arguments` during a `with` block, then kill it. `folder` holds its `relay.toml` and its
    log. Its environment is this process's without the `RELAY_` and `AWS_` variables, plus `variables`."""
    inherited_env = {name: value for name, value in os.environ.items() if not name.startswith(("RELAY_", "AWS_"))}
    local_only_env = {"NO_PROXY": LOCALHOST, "no_proxy": LOCALHOST, "AWS_EC2_METADATA_DISABLED": "true"}
    environment = {**inherited_env, **variables, **local_only_env}
    argv = [sys.executable, "-m", "relay", "--config", str(folder / "relay.toml"), "run", *arguments]
    log = folder / f"{name.replace(' ', '-')}.log"
    with child(argv, log, environment) as process:
        yield Relay(name, process, log)


def interrupt_once() -> None:
    """Make the first SIGINT, SIGTERM or SIGHUP raise `KeyboardInterrupt`, and ignore all later ones, so that the demo's
    `finally` blocks can stop its servers undisturbed."""

    def interrupt(number: int, frame: FrameType | None) -> None:
        for signal_number in _SIGNALS:
            signal.signal(signal_number, signal.SIG_IGN)
        raise KeyboardInterrupt

    for signal_number in _SIGNALS:
        signal.signal(signal_number, interrupt)
