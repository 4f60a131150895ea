"""Runs handlers in a child process, so that a crash affects nothing else, and a time-out can kill the handler."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, NamedTuple, cast

from sinks.base import Defer, Delivered, Outcome, Reject, Retry, SinkUnavailable
from sinks.basics.start_folder import START_FOLDER
from sinks.local import last_stack
from sinks.local.definition import Limits
from sinks.local.handlers import HandlerMap
from sinks.local.lifecycle import log_import_failure
from sinks.local.message import JobFailure, Message, ProcessDied
from sinks.local.options import LocalOptions
from sinks.local.results import DONE, RunResult

START_TIMEOUT_S: Final = 3600.0
"""Seconds for a child's imports and `on_start`, which may download a large model."""
EXIT_TIMEOUT_S: Final = 2.0
_ROOT: Final = str(Path(__file__).resolve().parents[2])
# An application's own folder named `sinks` must not shadow our package, wherever it is on the path.
_CHILD_BOOTSTRAP: Final = """import sys; sys.path.insert(0, sys.argv.pop(1)); import sinks; del sys.path[0]
import runpy; runpy.run_module("sinks.local.child", run_name="__main__")"""

POLL_INTERVAL_S: Final = 0.5
"""Seconds between checks that the child is alive. A process that it forked may keep the socket open after its death."""

_OUTCOMES: Final[dict[str, type[Outcome]]] = {cls.__name__: cls for cls in (Retry, Reject, Defer)}


class Work(NamedTuple):
    """A job that the relay sends to a child."""

    message: Message
    failure: JobFailure | None = None
    """If set, the job has already failed in a process that is gone, and only the hooks are called."""


class Stop(NamedTuple):
    """The arguments of `Execution.stop`, for the job that a child runs."""

    outcome: Outcome | None
    by_force: bool


class Abandon:
    """Tells a child to cancel its queries, and then to kill itself."""


def dump_result(result: RunResult) -> bytes:
    """Encode a result as JSON. A pickle could bring the application's objects into the relay."""
    return json.dumps([type(result.outcome).__name__, asdict(result.outcome), result.traceback]).encode()


def load_result(reply: bytes) -> RunResult:
    """Decode `dump_result`'s JSON. Raises `ValueError` if it is invalid."""
    try:
        name, fields, traceback = json.loads(reply)
        return DONE if name == Delivered.__name__ else RunResult(_OUTCOMES[name](**fields), traceback)
    except (KeyError, TypeError) as error:
        raise ValueError("no outcome") from error


class _ProcessHandle(NamedTuple):
    process: subprocess.Popen[bytes]
    connection: Connection
    stack_pipe: int

    def wait_for_reply(self, timeout: float) -> bool:
        """Return whether a reply arrives within `timeout` seconds; False as soon as the child is found dead."""
        while not self.connection.poll(min(timeout, POLL_INTERVAL_S)):
            timeout -= POLL_INTERVAL_S
            if timeout <= 0:
                return False
            if self.process.poll() is not None:
                return self.connection.poll()  # The child may have replied just before it exited.
        return True

    def kill(self) -> None:
        """Kill the child's process group, which includes the subprocesses of its jobs."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGKILL)


class ChildProcess:
    """The relay's handle on a child process, which runs one job at a time. A child that dies is replaced.

    The child gets pickles over a socket: the sink's options, then `Work` and `Stop`, and last None or `Abandon`.
    It replies in JSON.
    """

    def __init__(self, options: LocalOptions) -> None:
        self._options = options
        self._child: _ProcessHandle | None = None
        self._job_count = 0
        """The number of jobs that the child has run."""
        self.limits = HandlerMap[Limits]({})
        """The kinds that the child can run."""
        self.last_stack: last_stack.Stack = []
        """The stack of the last child at the moment when its job was stopped by force."""

    @property
    def has_reached_job_limit(self) -> bool:
        return self._job_count == self._options.jobs_per_process

    def prepare(self) -> _ProcessHandle:
        """Return a child that has imported the handlers, and start one if needed. Raises `SinkUnavailable`."""
        if self._child is not None and self._child.process.poll() is not None:
            self._discard(self._child)
        if self._child is None:
            self._child = self._start()
            self._job_count = 0
        return self._child

    def run(self, work: Work, on_sent: Callable[[], None]) -> RunResult:
        """Run a job in the prepared child, and call `on_sent` once `stop` can reach the job.

        Raises:
            ProcessDied: the child has ended, or has given an invalid answer.
        """
        child = cast(_ProcessHandle, self._child)
        self._job_count += 1
        try:
            child.connection.send(work)
            on_sent()
            if not child.wait_for_reply(float("inf")):
                raise EOFError
            return load_result(child.connection.recv_bytes())
        except EOFError, OSError:
            raise ProcessDied(f"its process {self._discard(child)}") from None
        except ValueError:
            self._discard(child)
            raise ProcessDied("its process gave an invalid answer") from None

    def stop(self, stop: Stop | Abandon) -> None:
        """Pass a stop to the running job. Another thread calls this."""
        if (child := self._child) is not None:
            with suppress(OSError):  # The child may have exited already.
                child.connection.send(stop)
            if isinstance(stop, Stop) and stop.by_force:
                last_stack.request(child.process.pid)

    def kill(self) -> None:
        """Kill the child, including the running handler and its subprocesses. Another thread calls this."""
        if (child := self._child) is not None:
            child.kill()

    def close(self) -> None:
        """Let the child run `on_stop` and exit. Then kill its remaining subprocesses."""
        if (child := self._child) is not None:
            with suppress(OSError):  # The child may have exited already.
                child.connection.send(None)
            with suppress(subprocess.TimeoutExpired):
                child.process.wait(exit_timeout_s(self._options))
            self._discard(child, 0.0)

    def _start(self) -> _ProcessHandle:
        parent_socket, child_socket = socket.socketpair()
        for end in (parent_socket, child_socket):
            end.setblocking(True)  # An application may have called `socket.setdefaulttimeout`.
        stack_pipe, child_pipe = last_stack.new_pipe()
        with child_socket, open(child_pipe, "wb"):
            child_fds = [child_socket.fileno(), child_pipe]
            argv = [sys.executable, "-P", "-c", _CHILD_BOOTSTRAP, _ROOT, *map(str, child_fds)]
            try:
                process = subprocess.Popen(
                    argv,
                    stdin=subprocess.DEVNULL,
                    cwd=START_FOLDER.kept or None,
                    pass_fds=child_fds,
                    start_new_session=True,
                )
            except OSError as error:
                parent_socket.close()
                os.close(stack_pipe)
                raise SinkUnavailable(
                    f"cannot start a process for handlers: {error.strerror}", unknown=False
                ) from error
        child = _ProcessHandle(process, Connection(parent_socket.detach()), stack_pipe)
        problem = ""
        with suppress(EOFError, OSError, ValueError):
            child.connection.send(self._options)
            if child.wait_for_reply(START_TIMEOUT_S):
                reply = json.loads(child.connection.recv_bytes())
                if isinstance(reply, dict):
                    self.limits = HandlerMap({kind: Limits(*limits) for kind, limits in reply.items()})
                    return child
                problem, trace = reply if isinstance(reply, list) else (str(reply), None)
                log_import_failure(problem, trace)
            elif process.poll() is None:
                problem = f"no answer within {START_TIMEOUT_S:g} s"
        exit_description = self._discard(child)
        raise SinkUnavailable(problem or f"the process for handlers {exit_description}", unknown=False)

    def _discard(self, child: _ProcessHandle, wait_s: float = EXIT_TIMEOUT_S) -> str:
        """End the child and every process that its jobs started. Return a phrase that describes its exit."""
        self._child = None
        # The child exits by itself when its connection closes.
        child.connection.close()
        with suppress(subprocess.TimeoutExpired):
            child.process.wait(wait_s)
        child.kill()
        code = child.process.wait()
        self.last_stack = last_stack.read(child.stack_pipe)
        os.close(child.stack_pipe)
        return describe_exit(code)


def exit_timeout_s(options: LocalOptions) -> float:
    return EXIT_TIMEOUT_S + (options.cleanup_timeout if options.on_stop else 0.0)


def describe_exit(code: int) -> str:
    """Describe a child's return code, which is negative if a signal killed the child."""
    if code >= 0:
        return f"ended with exit code {code}"
    names = {member.value: member.name for member in signal.Signals}  # Most real-time signals have no name.
    return f"died of {names.get(-code, f'signal {-code}')}"
