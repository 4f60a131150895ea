"""Runs the programs of `programs/`, with whatever they need."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.drill.journal import Journal
from tests.drill.natives import NATIVES
from tests.harness.libraries import bullmq, graphile_worker, pgboss
from tests.servers import delayed_job
from tests.servers.base import Server, run_server
from tests.servers.debian import chrooted, debian_root
from tests.servers.node import npm_package
from tests.servers.oban import oban_python
from tests.servers.packages import run_quietly

PROGRAMS = Path(__file__).with_name("programs")
SCHEDULER = "scheduler"
"""The `application_name` of its sessions."""
NPM = {
    "graphile-worker": graphile_worker.VERSION,
    "pg-boss": pgboss.VERSION,
    "bullmq": bullmq.VERSION,
}


class Job(NamedTuple):
    name: str
    key: str | None = None
    at: int | None = None
    """When it is due, in seconds since 1970."""


@dataclass(frozen=True)
class Application:
    """One that uses a library in the database at `url`."""

    library: str
    url: str
    program: Sequence[str]
    at_once: int

    @property
    def adapter(self) -> str:
        """The value of `library` in the configuration."""
        return NATIVES[self.library].adapter or self.library

    def add(self, jobs: Sequence[Job]) -> None:
        self._run("add", json.dumps([job._asdict() for job in jobs]))

    def not_done(self) -> int:
        """How many jobs the library's own tools find."""
        return int(self._run("read").splitlines()[-1])

    def clean_up(self) -> None:
        self._run("clean")

    def worker(self, name: str, journal: Journal) -> AbstractContextManager[Server]:
        return self._start([*self.program, self.library, "work"], name, journal)

    def scheduler(self, journal: Journal, late_s: int) -> AbstractContextManager[Server]:
        """`late_s`: by how much its clock is behind that of the first scheduler."""
        argv = [*self.program, self.library, "schedule"]
        return self._start(argv, SCHEDULER, journal, PGAPPNAME=SCHEDULER, LATE_S=str(late_s))

    def consumer(self, redis_url: str, journal: Journal) -> AbstractContextManager[Server]:
        """The same jobs under Sidekiq (those of Delayed Job), or under Celery on Redis."""
        if self.library == "celery":
            return self._start([*self.program, "celery", "work"], "celery", journal, DATABASE_URL=redis_url)
        if self.library == "django_tasks_db":
            return self._start([*self.program, self.library, "consume"], "celery", journal, REDIS_URL=redis_url)
        *chroot, _, script = self.program
        return self._start([*chroot, "sidekiq", "-c", "2", "-r", script], "sidekiq", journal, REDIS_URL=redis_url)

    @property
    def _env(self) -> dict[str, str]:
        own = {"DATABASE_URL": self.url, "AT_ONCE": str(self.at_once)}
        return {**own, "PYTHONPATH": str(PROGRAMS.parents[2]), "RUBYOPT": "-EUTF-8", "NO_COLOR": "1"}

    def _start(self, argv: list[str], name: str, journal: Journal, **env: str) -> AbstractContextManager[Server]:
        env = {**self._env, "WORKER": name, "JOURNAL": str(journal.port), **env}
        return run_server(argv, ready=lambda: True, name=name, env=env, stop_signal=signal.SIGKILL)

    def _run(self, command: str, given: str = "") -> str:
        argv, env = [*self.program, self.library, command], {**os.environ, **self._env}
        done = subprocess.run(argv, env=env, input=given, capture_output=True, text=True, timeout=900, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout


@contextmanager
def program_of(library: str) -> Iterator[list[str]]:
    """The command line of its application.

    Raises:
        ServerUnavailable: its language or its packages cannot be had here.
    """
    match name := NATIVES[library].program:
        case "delayed_job.rb":
            root = debian_root("sid", *delayed_job.PACKAGES)
            recorder = PROGRAMS.parents[2] / "clients/ruby/lib/outbox_relay/sidekiq/results.rb"
            with _inside(root, *delayed_job.RUBY.glob("*.rb"), PROGRAMS / name, recorder) as folder:
                yield chrooted(root, "ruby", f"/{folder.relative_to(root)}/{name}")
        case "node.js":
            # The workers of Graphile Worker and pg-boss need Node 22 or later.
            root = debian_root("sid", "nodejs")
            (modules,) = {npm_package(*package) for package in NPM.items()}
            with _inside(root, PROGRAMS / name) as folder:
                shutil.copytree(modules, folder / modules.name, symlinks=True, copy_function=os.link)
                yield chrooted(root, "node", f"/{folder.relative_to(root)}/{name}")
        case "river":
            go = shutil.which("go") or next(debian_root("sid", "golang-go").glob("usr/lib/go-*/bin/go"))
            with tempfile.TemporaryDirectory(prefix="relay-test-") as built:
                build = ["build", "-C", str(PROGRAMS / name), "-buildvcs=false", "-o", f"{built}/river"]
                run_quietly(go, *build, "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s", CGO_ENABLED="0")  # quickly
                yield [f"{built}/river"]
        case "with_oban":
            yield [str(oban_python()), "-m", f"tests.drill.programs.{name}"]
        case _:
            yield [sys.executable, "-m", f"tests.drill.programs.{name}"]


@contextmanager
def _inside(root: Path, *files: Path) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="relay-test-", dir=root / "tmp") as name:
        for file in files:
            shutil.copy(file, name)
        yield Path(name)
