"""`make release`: gives the working tree the next version, and names the top of the changelog after it."""

from __future__ import annotations

import re
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from release.copies import write_version
from release.version import ROOT, next_patch, released

UNRELEASED: Final = "\n## Unreleased\n"


def heading(root: Path, version: str) -> str:
    """Return the changelog's heading for a version with the migrations of this tree, without its date."""
    schema = max(int(file.name[:4]) for file in (root / "sql" / "migrations").glob("*.sql"))
    return f"## {version} (schema {schema})"


def bump(root: Path, version: str | None = None) -> str:
    """Write a new version, by default the next patch release, and return it.

    Raises:
        ValueError: the version is malformed or not higher, or the changelog does not say what is new.
    """
    last = released(root)
    version = version or next_patch(last)
    if not re.fullmatch(r"((0|[1-9][0-9]*)\.){2}(0|[1-9][0-9]*)", version) or _numbers(version) <= _numbers(last):
        raise ValueError(f"expected a version above {last}, such as {next_patch(last)}, got {version}")
    changelog = (root / "CHANGELOG.md").read_text(encoding="utf-8")
    if UNRELEASED not in changelog:
        raise ValueError(f"CHANGELOG.md: first say what is new, under the heading {UNRELEASED.strip()!r}")
    write_version(root, version)
    dated = f"\n{heading(root, version)} - {datetime.now(UTC).date()}\n"
    (root / "CHANGELOG.md").write_text(changelog.replace(UNRELEASED, dated), encoding="utf-8")
    return version


def _numbers(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]


if __name__ == "__main__":
    try:
        sys.stdout.write(f"Now commit it: git commit -am 'Release {bump(ROOT, *sys.argv[1:])}'\n")
    except ValueError as error:
        sys.exit(str(error))
