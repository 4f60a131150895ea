"""The version of a source tree. The package's build runs this file, so it imports only the standard library.

The file `VERSION` has the number of the last release. A later commit that changes what we ship is a development
version of the next one: the third after 1.4.0 is 1.4.1.dev3, and after the candidate 2.0.0rc1 it is 2.0.0rc2.dev3. A
tree without git history, such as an archive, a shallow clone or the context of an image, has only that file. So a test
requires that the tip of main is a release.

Git tags cannot supply the version, because a tree may lack them. The gem and the Helm chart are used straight from a
checkout, where no build step could compute one.
"""

from __future__ import annotations

import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
NOT_SHIPPED: Final = (
    ".ci",
    ".github",
    ".gitignore",
    "CONTRIBUTING.md",
    "Makefile",
    "benchmarks",
    "clients/ruby/spec",
    "clients/ruby/test",
    "constraints/dev.txt",
    "tests",
)
"""The paths whose changes need no new version."""


def released(root: Path = ROOT) -> str:
    """Return the version of the last release."""
    return (root / "VERSION").read_text(encoding="utf-8-sig").strip()


def is_candidate(version: str) -> bool:
    return "rc" in version


def next_version(version: str) -> str:
    """Return the next candidate after a candidate, and the next patch release after any other version."""
    separator = "rc" if is_candidate(version) else "."
    start, _, number = version.rpartition(separator)
    return f"{start}{separator}{int(number) + 1}"


def current(root: Path = ROOT) -> str:
    """Return the version of the commit that is checked out."""
    changes = commits_since_release(root, ".", *(f":(exclude){path}" for path in NOT_SHIPPED))
    return f"{next_version(released(root))}.dev{changes}" if changes else released(root)


def of_build() -> str:
    """Return the version for a build, but stop a build on a Python that is too old.

    With extras, pip notices that only after it has tried every version of every dependency, which takes many minutes.
    """
    required = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["requires-python"]
    oldest = required.removeprefix(">=")
    if sys.version_info < tuple(int(part) for part in oldest.split(".")):
        raise SystemExit(f"outbox-relay needs Python {oldest} or later, but this is Python {sys.version.split()[0]}")
    return current()


def commits_since_release(root: Path, *pathspecs: str) -> int:
    """Return the number of commits after the last release that change these paths; 0 without a git history."""

    def git(*arguments: str) -> str:
        return subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=True).stdout.strip()

    # Without this check, a copy inside another project would count the commits of that project.
    if not (root / ".git").exists():
        return 0
    try:
        if git("show", "HEAD:VERSION") != released(root):
            return 0  # The release is not committed yet.
        release = git("log", "-1", "--no-show-signature", "--format=%H", "--", "VERSION")
        return int(git("rev-list", "--count", "--full-history", f"{release}..HEAD", "--", *pathspecs))
    except (OSError, subprocess.CalledProcessError):  # There is no git, or it refuses a folder of another user.
        return 0
