"""Who ran which job. A job tells the test and ends only when the test lets it: so faults meet jobs that are running,
however fast or slow the machine is."""

from __future__ import annotations

import os
import re
import socket
import threading
from contextlib import suppress
from typing import NamedTuple

TICK = "tick"
"""The name of every run of the recurring job. It ends at once."""
TIMED_TICK = f"{TICK}-[0-9]+"
"""The name of such a run, with its time, where several schedulers try to enqueue it."""


def report(name: str) -> None:
    """What a job does."""
    with socket.create_connection(("127.0.0.1", int(os.environ["JOURNAL"]))) as journal:
        journal.sendall(f"{os.environ['WORKER']} {name}\n".encode())
        journal.recv(1)


class Run(NamedTuple):
    worker: str
    job: str


class Journal:
    """Lets `allowed` jobs end, until `allow` says more."""

    def __init__(self, allowed: float = 0) -> None:
        self.begun: list[Run] = []
        self.ended: list[str] = []
        self.ticks: list[Run] = []
        self._allowed = allowed
        self._running: list[tuple[Run, socket.socket]] = []
        self._held: set[str] = set()
        self._lock = threading.RLock()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    def allow(self, jobs: float) -> None:
        """So many may end in all."""
        with self._lock:
            self._allowed = jobs
            for run, connection in list(self._running):
                if len(self.ended) < jobs and run.worker not in self._held:
                    self._running.remove((run, connection))
                    self.ended.append(run.job)
                    with connection, suppress(OSError):
                        connection.sendall(b"\n")

    def hold(self, worker: str) -> None:
        """No job of this worker ends."""
        self._held.add(worker)

    def let_go(self, worker: str) -> None:
        self._held.remove(worker)
        self.allow(self._allowed)

    def running(self, worker: str) -> list[str]:
        with self._lock:
            return [run.job for run, _ in self._running if run.worker == worker]

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        with self._lock:
            self._listener.close()
            for _, connection in self._running:
                connection.close()

    def _serve(self) -> None:
        with suppress(OSError):
            while True:
                # A thread for each: a worker may be frozen before it has said its line.
                threading.Thread(target=self._note, args=self._listener.accept()[:1], daemon=True).start()

    def _note(self, connection: socket.socket) -> None:
        with suppress(OSError), connection.makefile() as lines:
            words = lines.readline().split()
            with self._lock:
                if words and re.fullmatch(f"{TICK}|{TIMED_TICK}", words[-1]):
                    self.ticks.append(Run(*words))
                    connection.sendall(b"\n")
                elif words and self._listener.fileno() >= 0:
                    self.begun.append(Run(*words))
                    self._running.append((Run(*words), connection))
                    self.allow(self._allowed)
                    return
        connection.close()
