"""The files that repeat the version, because their tools read no other file: the gem, the chart and the image."""

import re
from pathlib import Path
from typing import Final

COPIES: Final = (
    ("clients/ruby/lib/outbox_relay/version.rb", '  VERSION = "'),
    ("deploy/helm/outbox-relay/Chart.yaml", "version: "),
    ("deploy/helm/outbox-relay/Chart.yaml", 'appVersion: "'),
    ("Dockerfile", 'LABEL org.opencontainers.image.version="'),
)
"""For each copy, its file and the start of its line."""


def semver(version: str) -> str:
    """Return a version as Helm wants it: SemVer puts a hyphen before a candidate or a development version."""
    return re.sub(r"\.?(rc|dev)", r"-\1.", version)


def write_version(root: Path, version: str) -> None:
    """Write a version into `VERSION` and into every copy.

    Raises:
        LookupError: a file has no line for its copy.
    """
    (root / "VERSION").write_text(f"{version}\n", encoding="utf-8")
    for name, start in COPIES:
        spelled = semver(version) if start == "version: " else version
        text, found = re.subn(rf"(?m)^{re.escape(start)}[\w.-]+", start + spelled, (root / name).read_text("utf-8"))
        if found != 1:
            raise LookupError(f"{name}: expected one line that starts with {start!r}, got {found}")
        (root / name).write_text(text, encoding="utf-8")
