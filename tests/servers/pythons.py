"""Versions of Python besides the one that runs the tests, from conda-forge, and environments of applications."""

from __future__ import annotations

import hashlib
import sys
from pathlib import Path

from tests.servers.base import cache_dir, downloads, locked
from tests.servers.packages import conda_program, run_quietly

PYTHON_VERSIONS = ("3.14", "3.15")


def find_python(version: str) -> Path:
    """A program that is Python of this version, also as the interpreter of a virtual environment.

    Raises:
        ServerUnavailable: it cannot be had here.
    """
    return conda_program("python", "python", version)


@downloads
def python_with(version: str | None, *packages: str) -> Path:
    """The interpreter of a kept environment that has only these packages, and not ours. None: the tests' own Python."""
    base = find_python(version) if version else Path(sys.executable).resolve()
    folder = cache_dir() / "environments" / hashlib.sha256(repr((base, packages)).encode()).hexdigest()[:16]
    python, uv = folder / "bin" / "python", [sys.executable, "-m", "uv"]
    with locked("environments"):
        if not (folder / "installed").exists():
            run_quietly(*uv, "venv", "--clear", "--no-project", "--python", base, folder)
            run_quietly(*uv, "pip", "install", "--python", python, *packages)
            (folder / "installed").touch()
    return python
