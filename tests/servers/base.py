"""How the tests start a real server, wait for it and stop it.

How to *get* one (apt, Maven, another Debian suite) is in `packages.py`.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import os
import pwd
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import psycopg

from tests.servers import forked

LOCALHOST = "127.0.0.1"


class ServerUnavailable(Exception):
    """A server that the tests need cannot be had here. Fails the run; never skips a test.

    `package` is what a person would install to get it.
    """

    def __init__(self, server: str, package: str, reason: str) -> None:
        super().__init__(f"{server} cannot be had here: {reason}. It comes with: {package}")
        self.server = server
        self.package = package
        self.reason = reason


def cache_dir() -> Path:
    """Where downloads are kept between runs, outside the repository."""
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    path = Path(base) / "outbox-relay"
    path.mkdir(parents=True, exist_ok=True)
    return path


allowed_downloads: set[tuple[object, ...]] | None = None
"""What the running test may download, each as a function's name and its arguments. None allows everything."""


def downloads[T](function: Callable[..., T]) -> Callable[..., T]:
    """Mark a function that downloads something. It then fails in a test whose tier does not list that download."""

    @functools.wraps(function)
    def checked(*arguments: object) -> T:
        call = (function.__name__, *arguments)
        if allowed_downloads is not None and call not in allowed_downloads:
            raise AssertionError(f"mark the test `system` or `long`, or list {call} in tests/harness/downloads.py")
        return function(*arguments)

    return checked


@contextmanager
def locked(name: str) -> Iterator[None]:
    """Hold a lock that every test run of this user shares, so that parallel runs download once."""
    with (cache_dir() / f"{name}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def as_user(user: str | None) -> dict[str, Any]:
    """What `subprocess` needs to run a program as this user, in no other group than its own."""
    return {"user": user, "group": pwd.getpwnam(user).pw_gid, "extra_groups": []} if user else {}


PORTS = range(12_000, 22_000)
"""No outgoing connection takes one of these before its server starts: Linux takes theirs from 32768 on."""


def free_port() -> int:
    """A TCP port that nobody listens on now. All test runs of this user take the ports in turn, so none gets the port
    of a server that is about to start, or to start again."""
    last = cache_dir() / "last-port"
    with locked("ports"):
        port = int((last.exists() and last.read_text()) or random.choice(PORTS))
        while True:
            port = port + 1 if port + 1 in PORTS else PORTS.start
            with socket.socket() as probe, contextlib.suppress(OSError):
                probe.bind((LOCALHOST, port))
                break
        last.write_text(str(port))
    return port


def port_open(port: int, host: str = LOCALHOST) -> bool:
    """Whether somebody accepts connections there."""
    with contextlib.suppress(OSError), socket.create_connection((host, port), timeout=1):
        return True
    return False


_kept: ContextVar[dict[str, psycopg.Connection] | None] = ContextVar("kept", default=None)


@contextmanager
def autocommit(url: str) -> Iterator[psycopg.Connection]:
    """A new connection. The looks of one `wait_until` share it: a server process for each would keep a core busy."""
    kept = _kept.get()
    if kept is None:
        with psycopg.connect(url, autocommit=True) as conn:
            yield conn
        return
    if url not in kept or kept[url].closed:
        kept[url] = psycopg.connect(url, autocommit=True, prepare_threshold=None)
    yield kept[url]


@contextmanager
def _keeping_connections() -> Iterator[None]:
    kept: dict[str, psycopg.Connection] = {}
    token = _kept.set(kept)
    try:
        yield
    finally:
        _kept.reset(token)
        for conn in kept.values():
            conn.close()


@_keeping_connections()
def wait_until(
    true: Callable[[], object],
    *,
    timeout: float = 60.0,
    interval: float = 0.02,
    what: str = "the condition",
) -> None:
    """Poll until `true()` returns something true.

    Args:
        timeout: seconds until it gives up: many, as the machine may be busy with whatever else.
        interval: seconds between two looks.
        what: named in the error.

    Raises:
        TimeoutError: it did not come true in time; says what `true` raised last, if it did.
    """
    deadline = time.monotonic() + timeout
    last: Exception | None = None
    while True:
        began = time.monotonic()
        try:
            if true():
                return
            last = None
        except Exception as error:  # noqa: BLE001 - every client library has its own way to say "not yet"
            last = error
        if time.monotonic() >= deadline:
            # The cause is in the text too, because pytest's summary shows nothing else.
            cause = f": {last!r}" if last else ""
            raise TimeoutError(f"{what} did not come true within {timeout:g} s{cause}") from last
        # An expensive look, such as a command, must leave time to the process that is waited for.
        time.sleep(max(interval, min(time.monotonic() - began, 0.5)))


def is_running(pid: int) -> bool:
    """Whether a process runs. One that has ended and is not reaped yet does not."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@dataclass(frozen=True)
class Server:
    """A running process, the leader of its own process group."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path

    @property
    def pid(self) -> int:
        return self.process.pid

    def tail(self, lines: int = 40) -> str:
        """The end of what it wrote to standard output and standard error."""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])

    def freeze(self) -> None:
        """Stop its whole group in mid-air (SIGSTOP), and wait until it is frozen."""

        def stop() -> bool:
            # Each look repeats the signal, because the timer of an earlier freeze may thaw the server.
            os.killpg(self.pid, signal.SIGSTOP)
            return self.is_frozen()

        wait_until(stop, interval=0.001, what=f"{self.name} freezing")

    def is_frozen(self) -> bool:
        """Whether all its threads have stopped. One thread takes SIGSTOP, and the others run until it gets a core."""
        return os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def thaw(self) -> None:
        os.killpg(self.pid, signal.SIGCONT)

    def running(self) -> bool:
        """Whether it still runs. Does not reap it, so that its id stays its own."""
        return self.process.returncode is None and is_running(self.pid)

    def kill(self) -> None:
        """SIGKILL the whole group, now."""
        if self.process.returncode is None:
            with contextlib.suppress(PermissionError):  # macOS refuses a group that has only ended processes.
                os.killpg(self.pid, signal.SIGKILL)
            self.process.wait()

    def stop(self, stop_signal: int = signal.SIGTERM, timeout: float = 15.0) -> None:
        """Ask it to stop; after `timeout` seconds, SIGKILL. Children that it leaves behind go too."""
        if self.running():
            self.thaw()
            os.kill(self.pid, stop_signal)
            with contextlib.suppress(TimeoutError):
                wait_until(lambda: not self.running(), timeout=timeout)
        self.kill()


@contextmanager
def run_server(
    argv: Sequence[str | os.PathLike[str]],
    *,
    ready: Callable[[], object],
    name: str | None = None,
    timeout: float = 60.0,
    env: Mapping[str, str] | None = None,
    cwd: str | os.PathLike[str] = "/",
    user: str | None = None,
    stop_signal: int = signal.SIGTERM,
) -> Iterator[Server]:
    """Run a server for the length of a `with` block.

    Args:
        ready: called again and again until it returns something true; what it raises means "not yet".
        name: for error texts and the log's name; default: the program's name.
        timeout: seconds until it must be ready.
        env: variables on top of this process's own.
        user: run as this user (only root may).
        stop_signal: what asks it to stop.

    Raises:
        RuntimeError: it ended, or was not ready in time; with the end of its log.
    """
    name = name or Path(argv[0]).name
    folder = Path(tempfile.mkdtemp(prefix=f"relay-test-{name}-"))
    log = folder / "log"
    with log.open("wb") as output:
        process = forked.popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env={**os.environ, **(env or {})},
            cwd=cwd,
            start_new_session=True,
            **as_user(user),
        )
    server = Server(name, process, log)

    def answers() -> object:
        return not server.running() or ready()

    try:
        try:
            wait_until(answers, timeout=timeout, interval=0.03, what=f"{name} being ready")
        except TimeoutError as error:
            raise RuntimeError(f"{error}; its log ends:\n{server.tail()}") from error.__cause__
        if not server.running():
            raise RuntimeError(f"{name} ended with {process.wait()}; its log ends:\n{server.tail()}")
        yield server
    finally:
        server.stop(stop_signal)
        shutil.rmtree(folder, ignore_errors=True)
