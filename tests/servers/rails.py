"""Rails, Sidekiq and the Ruby tools of a Debian suite, with a copy of the gem."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
import redis

from tests.servers.base import Server, run_server
from tests.servers.debian import chrooted, debian_root

GEM = Path(__file__).parents[2] / "clients" / "ruby"
NEWEST = "sid"
"""Rails 7.2 with Sidekiq 8.1."""
OLDEST = "bookworm"
"""Rails 6.1 with Sidekiq 6.4."""
POSTGRES_VERSIONS = {NEWEST: 18, OLDEST: 15}
"""The newest server that the suite's pg_dump can dump."""
PACKAGES = (
    "ruby-rails", "ruby-sidekiq", "ruby-pg", "ruby-rspec-rails", "bundler", "postgresql-client", "tzdata", "dash",
    "coreutils", "sed", "grep", "git", "ruby-foreman", "puma", "ruby-sqlite3",
)  # fmt: skip
ONLY_NEWEST = ("rubocop", "ruby-sentry-rails", "ruby-sentry-sidekiq")
SUITES = [pytest.param(NEWEST), pytest.param(OLDEST, marks=pytest.mark.long)]


@dataclass(frozen=True)
class Ruby:
    """A shell in the suite's root. It has no variable of this process, so no proxy and no setting of Bundler."""

    suite: str
    root: Path
    folder: Path
    """The working directory, as seen from outside the root."""
    env: Mapping[str, str] = field(default_factory=dict)

    def inside(self, path: Path) -> str:
        """A path as seen from inside the root."""
        return f"/{path.relative_to(self.root)}"

    def at(self, folder: str = ".", **env: str) -> Ruby:
        """The same shell in another folder, with more variables."""
        return replace(self, folder=self.folder / folder, env={**self.env, **env})

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a shell command to its end; `stdout` has both of its streams."""
        return subprocess.run(
            self._argv(command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )

    def __call__(self, command: str) -> str:
        """The output of a shell command, which must succeed."""
        done = self.run(command)
        assert done.returncode == 0, f"{command}:\n{done.stdout}"
        return done.stdout

    @contextmanager
    def sidekiq(self, command: str) -> Iterator[Server]:
        """Run a command that starts Sidekiq, for the length of a `with` block; its log is printed for failed tests."""

        def fetching() -> bool:
            with redis.Redis.from_url(self.env["REDIS_URL"]) as client:
                return any(one["cmd"] == "brpop" for one in client.client_list())

        with run_server(self._argv(f"exec {command}"), ready=fetching, name="sidekiq") as server:
            try:
                yield server
            finally:
                print(*(line for line in server.tail(2000).splitlines() if not line.startswith("\t")), sep="\n")

    def _argv(self, command: str) -> list[str]:
        variables = [f"{name}={value}" for name, value in self.env.items()]
        return chrooted(
            self.root, "/usr/bin/env", "-i", "-C", self.inside(self.folder), *variables, "sh", "-c", command
        )


@contextmanager
def ruby_of(suite: str) -> Iterator[Ruby]:
    """A shell in a new home folder, which has the gem in `repository/clients/ruby`.

    Raises:
        ServerUnavailable: it cannot be had here.
    """
    root = debian_root(suite, *PACKAGES, *(ONLY_NEWEST if suite == NEWEST else ()))
    with tempfile.TemporaryDirectory(prefix="relay-test-", dir=root / "tmp") as name:
        shutil.copytree(GEM, Path(name) / "repository" / "clients" / "ruby")
        shell = Ruby(suite, root, Path(name))
        home = shell.inside(shell.folder)
        yield shell.at(
            HOME=home,
            TMPDIR=home,
            GEM_HOME=f"{home}/gems",
            LANG="C.UTF-8",
            RUBYOPT="-EUTF-8",  # the root has no locales
            PATH=f"/usr/lib/postgresql/{POSTGRES_VERSIONS[suite]}/bin:/usr/bin",
        )
