"""The first step of `.ci/run`: it fails unless the tip is a release.

An archive, a shallow clone, the gem, the chart and the image have no history from which they could count a version.
"""

import sys
from pathlib import Path

from release.bump import first_heading, heading
from release.version import ROOT, current, released


def problem(root: Path) -> str | None:
    """Return why the tree is no release, or None if it is one."""
    if current(root) != released(root):
        return "shipped files have changed: describe that in CHANGELOG.md, and run `make release`"
    first = first_heading((root / "CHANGELOG.md").read_text(encoding="utf-8"))
    if not first.startswith(expected := heading(root, released(root))):
        return f"CHANGELOG.md begins with {first!r}, and not with {expected!r}: run `make release`"
    return None


if __name__ == "__main__":
    sys.exit(problem(ROOT))
