"""Versions of Python besides the one that runs the tests, unpacked from Debian, and environments of applications."""

from __future__ import annotations

import hashlib
import shlex
import sys
from pathlib import Path

from tests.servers.base import cache_dir, downloads, locked
from tests.servers.debian import debian_root, loaded
from tests.servers.packages import run_quietly

DEBIAN_SUITES = {"3.14": "sid", "3.15": "sid"}


def find_python(version: str) -> Path:
    """A program that is Python of this version, also as the interpreter of a virtual environment.

    Raises:
        ServerUnavailable: it cannot be had here.
    """
    # Wheels expect the C++ library and the time zones from the system.
    root = debian_root(DEBIAN_SUITES[version], f"python{version}", "libstdc++6", "tzdata")
    *loader, program = loaded(root, f"/usr/bin/python{version}")
    # Python finds its library, its virtual environment and `sys.executable` by the name under which it was called.
    script = root / "usr" / "bin" / "python"
    with locked("pythons"):
        if not script.exists():
            script.write_text(f'#!/bin/sh\nexec {shlex.join(loader)} --argv0 "$0" {shlex.quote(program)} "$@"\n')
            script.chmod(0o755)
        if not (alias := script.with_name("python3")).exists():  # The README's commands use this name.
            alias.symlink_to(script.name)
    return script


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
