"""The releases, each installed from git history into an environment of its own, and the working tree."""

import shutil
import subprocess
import sys
import tarfile
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path

import pytest

import relay
from relay.database.migrations import OLDEST_SCHEMA, migrations
from tests.servers import forked
from tests.servers.base import ServerUnavailable, cache_dir, downloads, locked
from tests.servers.packages import run_quietly

ROOT = Path(__file__).parents[2]
COMMITS = {
    2: "9da3aac",
    20: "d8a45fc",
    21: "e994d62",
    22: "623ac5a",
    25: "f312453",
    31: "2e935e8",
    35: "9517e5b",
    36: "6fdfab5",
    37: "d8ea1a5",
    38: "3021cbe",
    39: "e41588e",
    40: "550dd60",
    41: "9832afc",
    42: "2d82842",
    43: "fd8538b",
    45: "8377b74",
    46: "59b81bc",
    47: "d1c7656",
    48: "91bf1eb",
    49: "5872017",
    50: "1e2a517",
    51: "7e47af3",
    52: "d7e9fb0",
    53: "7dfe9d8",
    54: "a8f3a36",
    55: "31ac0d6",
}
"""The commit of each release, by its schema version."""
CANDIDATES = {51, 52, 53, 54, 55}
"""The schemas that only a release candidate has had."""
_RELEASES = {"1.24.3": (50, "657ba02")} | {schema: (schema, commit) for schema, commit in COMMITS.items()}
RELEASES = dict(sorted(_RELEASES.items(), key=lambda item: item[1][0]))
"""The schema version and the commit of each release, oldest first. One release of each schema goes by that number."""
SCHEMA = migrations()[-1].version


def _latest_before(schema):
    return [name for name, (version, _) in RELEASES.items() if version < schema and name not in CANDIDATES][-1]


PREVIOUS = _latest_before(SCHEMA + 1)
"""The latest that is not a candidate. The system tier checks it, and the long tier all others."""
MIGRATED = _latest_before(SCHEMA)
"""The latest such release that an upgrade has to migrate."""
TOO_OLD = 47
"""A release whose relays may not run on today's schema."""
BEFORE_KEYS = 21
"""The latest whose capture trigger accepted any table without a key column."""
DOCUMENTED = 50
"""The release whose manual programs may rely on."""
IN_CI = tuple(dict.fromkeys([PREVIOUS, MIGRATED, TOO_OLD, BEFORE_KEYS, DOCUMENTED]))
EXTRAS = {2: "redis,kafka,sqs", **dict.fromkeys((20, 21, 22), "redis,kafka,sqs,dashboard,delayed-job")}
EXTRAS |= {schema: f"{EXTRAS[22]},rabbitmq,nats,sns,http,bullmq" for schema in COMMITS if schema >= 25}


def title(name):
    """The name of a release in a test's id or a report."""
    return f"schema{name}" if name in COMMITS else name


def _releases(in_ci, oldest=0, newest=SCHEMA):
    """Return the releases from the schema `oldest` up to `newest`. The system tier runs only `in_ci`."""
    names = [name for name, (schema, _) in RELEASES.items() if oldest <= schema <= newest]
    return [pytest.param(name, id=title(name), marks=() if name == in_ci else pytest.mark.long) for name in names]


SCHEMAS = _releases(PREVIOUS)
with_migration = pytest.mark.parametrize("release", _releases(MIGRATED, newest=SCHEMA - 1), indirect=True)
"""Marks a test of the migrations themselves. The system tier runs it with `MIGRATED` in place of `PREVIOUS`."""
side_by_side = pytest.mark.parametrize("release", _releases(PREVIOUS, oldest=OLDEST_SCHEMA), indirect=True)
"""Marks a test for the releases whose relays may run on today's schema."""
too_old = pytest.mark.parametrize("release", _releases(TOO_OLD, newest=OLDEST_SCHEMA - 1), indirect=True)


@dataclass(frozen=True)
class Release:
    """An installed version of the product."""

    schema: int | None
    """None: the working tree."""
    source: Path
    python: Path


TREE = Release(None, Path(relay.__file__).parents[1], Path(sys.executable))


@downloads
def install(name):
    """The release with a key of `RELEASES`. It is installed once a machine."""
    schema, commit = RELEASES[name]
    folder = cache_dir() / "releases" / f"{commit}-{sys.implementation.cache_tag}"
    release = Release(schema, folder / "source", folder / "venv" / "bin" / "python")
    with locked("releases"):
        if not ((folder / "installed").exists() and release.python.exists()):
            shutil.rmtree(folder, ignore_errors=True)
            _export(commit, release.source)
            uv = (sys.executable, "-m", "uv")
            run_quietly(*uv, "venv", "--python", sys.executable, folder / "venv")
            wanted = f"{release.source}[{EXTRAS[schema]}]"
            run_quietly(*uv, "pip", "install", "--compile-bytecode", "--python", release.python, wanted, "pytest")
            (folder / "installed").touch()
    forked.pythons.add(str(release.python))
    return release


def released_text(schema, path):
    """The text of one file of a release, without installing it."""
    return _git(COMMITS[schema], "show", f"{COMMITS[schema]}:{path}").decode()


def _git(commit, *arguments):
    done = subprocess.run(["git", "-C", ROOT, *arguments], capture_output=True, check=False)
    if done.returncode:
        raise ServerUnavailable(f"commit {commit}", "git fetch --unshallow", done.stderr.decode().strip())
    return done.stdout


def _export(commit, folder):
    with tarfile.open(fileobj=BytesIO(_git(commit, "archive", commit))) as archive:
        archive.extractall(folder, filter="fully_trusted")
