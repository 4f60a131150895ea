"""Runs `relay` with given arguments, in the test's process or in a new one. `command.py` adds a database."""

import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from relay.cli import main
from relay.commands import Globals
from tests.servers import forked

RELAY = [sys.executable, "-m", "relay"]


def environment(**variables: str) -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("RELAY_")} | variables


def relay(*args: str, cwd: Path, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run the real command."""
    return forked.run([*RELAY, *args], cwd=cwd, env=environment(**(env or {})), timeout=60)


def call(*args: str) -> int:
    """Run the command in this process; return its exit code."""
    with pytest.raises(SystemExit) as stopped:
        main(args)
    assert isinstance(stopped.value.code, int)
    return stopped.value.code


def failing(monkeypatch: pytest.MonkeyPatch, error: BaseException) -> None:
    def fail(options: Globals) -> None:
        raise error

    monkeypatch.setattr(Globals, "settings", fail)
