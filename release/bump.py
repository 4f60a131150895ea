"""`make release`: gives the working tree the next version, and names the top of the changelog after it."""

import math
import re
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from release.copies import write_version
from release.version import ROOT, commits_since_release, current, is_candidate, next_version, released

UNRELEASED: Final = "## Unreleased"
VERSION_FORM: Final = re.compile(r"(0|[1-9][0-9]*)\.(0|[1-9][0-9]*)\.(0|[1-9][0-9]*)(?:rc([1-9][0-9]*))?")


def heading(root: Path, version: str) -> str:
    """Return the changelog's heading for a version with the migrations of this tree, without its date."""
    schema = max(int(file.name[:4]) for file in (root / "sql" / "upgrades").glob("*.sql"))
    return f"## {version} (schema {schema})"


def first_heading(changelog: str) -> str:
    return next(line for line in changelog.splitlines() if line.startswith("## "))


def bump(root: Path, version: str | None = None) -> str:
    """Write a new version, by default the next patch release or the next candidate, and return it.

    The candidates of a release share its entry in the changelog, which gets the new heading each time.

    Raises:
        ValueError: the version is malformed or not higher, the changelog does not say what is new, or a change of the
            schema has no upgrade.
    """
    last = released(root)
    if version is None and is_candidate(last) and current(root) == last:
        raise ValueError(f"no commit has changed a shipped file since {last}")
    version = version or next_version(last)
    if not VERSION_FORM.fullmatch(version) or _sort_key(version) <= _sort_key(last):
        raise ValueError(f"expected a version above {last}, such as {next_version(last)}, got {version}")
    changelog = (root / "CHANGELOG.md").read_text(encoding="utf-8")
    first = first_heading(changelog)
    if is_candidate(last) and first == UNRELEASED:
        raise ValueError(f"CHANGELOG.md: rewrite the entry of {last}, instead of adding the heading {UNRELEASED!r}")
    if not is_candidate(last) and first != UNRELEASED:
        raise ValueError(f"CHANGELOG.md: first say what is new, under the heading {UNRELEASED!r}")
    has_same_schema = heading(root, last) in changelog
    if has_same_schema and commits_since_release(root, "sql/schema.sql", "sql/functions"):
        raise ValueError(f"the schema has changed since {last}: add a file to sql/upgrades/, or no database gets that")
    write_version(root, version)
    dated = f"{heading(root, version)} - {datetime.now(UTC).date()}"
    (root / "CHANGELOG.md").write_text(changelog.replace(first, dated, 1), encoding="utf-8")
    return version


def _sort_key(version: str) -> list[float]:
    numbers, _, candidate = version.partition("rc")
    return [*map(int, numbers.split(".")), int(candidate) if candidate else math.inf]


if __name__ == "__main__":
    try:
        sys.stdout.write(f"Now commit it: git commit -am 'Release {bump(ROOT, *sys.argv[1:])}'\n")
    except ValueError as error:
        sys.exit(str(error))
