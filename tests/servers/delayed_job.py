"""Delayed Job of several versions, from Debian, with ActiveRecord, ActiveJob and Sidekiq: one application, whose jobs
run in both."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.servers.base import Server, run_server
from tests.servers.debian import chrooted, debian_root
from tests.servers.sidekiq import PACKAGES, Sidekiq

SUITES = ("bookworm", "sid")
"""Delayed Job 4.1 with Rails 6.1 and Sidekiq 6.4; Delayed Job 4.2 with Rails 7.2 and Sidekiq 8.1."""
RUBY = Path(__file__).with_name("delayed_job")

every_delayed_job = pytest.mark.parametrize(
    "suite", [pytest.param(one, marks=() if one == "sid" else pytest.mark.long) for one in SUITES]
)
"""Runs a test that asks for `suite` once for each Delayed Job."""


@dataclass(frozen=True)
class Shop(Sidekiq):
    """The application; `files` has `app.rb`, its jobs. Its own `running` runs Sidekiq."""

    database: str
    max_run_time: int = 14_400
    """Seconds after which Delayed Job takes a worker for dead."""

    @property
    def _env(self) -> dict[str, str]:
        own = {"DATABASE_URL": self.database, "RAN_BY": "sidekiq", "MAX_RUN_TIME": str(self.max_run_time)}
        return {**super()._env, **own}

    def create_tables(self) -> None:
        self._delayed("create")

    def enqueue(self, jobs: Sequence[dict[str, Any]]) -> list[str | None]:
        """Enqueue jobs with Delayed Job, in one transaction (`delayed.rb` says what a job is); the ids of ActiveJob."""
        found: list[str | None] = json.loads(self._delayed("enqueue", json.dumps(jobs)))
        return found

    def handlers(self, documents: Sequence[Any]) -> list[tuple[str, str]]:
        """For each document the YAML that Delayed Job would store for it, and its JSON; both are Ruby's."""
        return [(yaml, text) for yaml, text in json.loads(self._delayed("handlers", given=json.dumps(documents)))]

    @contextmanager
    def native_worker(self) -> Iterator[Server]:
        """A worker of Delayed Job."""
        argv = chrooted(self.root, "ruby", f"{self.files}/delayed.rb", "work")
        env = {**self._env, "RAN_BY": "delayed_job"}
        with run_server(argv, ready=lambda: True, name="delayed_job", env=env, stop_signal=signal.SIGTERM) as server:
            yield server

    def _delayed(self, *arguments: str, given: str = "") -> str:
        done = subprocess.run(
            chrooted(self.root, "ruby", f"{self.files}/delayed.rb", *arguments),
            env={**os.environ, **self._env},
            input=given,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout


@contextmanager
def shop_at(suite: str, database: str, redis_url: str, max_run_time: int = 14_400) -> Iterator[Shop]:
    """The application with the versions of this suite; its tables are made.

    Raises:
        ServerUnavailable: it cannot be had here.
    """
    root = debian_root(suite, *PACKAGES)
    with tempfile.TemporaryDirectory(prefix="relay-test-", dir=root / "tmp") as name:
        folder = Path(name)
        for file in RUBY.glob("*.rb"):
            shutil.copy(file, folder)
        folder.chmod(0o755)
        shop = Shop(root, f"/{folder.relative_to(root)}", redis_url, database, max_run_time)
        shop.create_tables()
        yield shop
