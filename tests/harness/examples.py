"""Follows the README of a folder in examples/.

Its `sh` block installs packages and creates a database, which fixtures do here. Tests run its `console` blocks.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.servers.base import run_server

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples"
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
REDIS_URL = "redis://localhost:6379/0"


def commands(text):
    """The lines of a page that begin with a prompt, without their comments."""
    return re.findall(r"^\$ (.*?)(?:  +# .*)?$", text, re.MULTILINE)


def files(folder):
    """The relative paths of a folder's files, without what following a README has left behind."""
    if not folder.is_relative_to(ROOT):  # A release's source has no git history, and nobody has run its examples.
        return [str(file.relative_to(folder)) for file in folder.rglob("*") if file.is_file() and file.suffix != ".pyc"]
    argv = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    return subprocess.check_output(argv, cwd=folder, text=True).splitlines()


class Example:
    """A copy of an example in `root`/examples. `addresses` maps the addresses in its files to those of a test."""

    def __init__(self, name, root, addresses=None, source=ROOT, **env):
        self.folder = root / "examples" / name
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.env = {"PATH": path, "PYTHONUNBUFFERED": "1", **env}
        original = source / "examples" / name
        texts = {file: (original / file).read_text() for file in files(original)}
        for old, new in (addresses or {}).items():
            assert any(old in text for text in texts.values()), f"{name} no longer has {old}"
            texts = {file: text.replace(old, new) for file, text in texts.items()}
        for file, text in texts.items():
            (self.folder / file).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / file).write_text(text)
        self.readme = texts["README.md"]
        self.commands = commands(self.readme)

    def attempt(self, *lines):
        argv, env = ["bash", "-ec", "\n".join(lines)], os.environ | self.env
        return subprocess.run(argv, cwd=self.folder, env=env, capture_output=True, text=True, check=False)

    def run(self, *lines):
        """The output of commands, which must succeed."""
        done = self.attempt(*lines)
        assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-3000:]
        return done.stdout + done.stderr

    def start(self, command):
        """A context in which the command runs in the background."""
        argv = ["sh", "-c", f"exec {command}"]
        return run_server(argv, ready=lambda: True, env=self.env, cwd=self.folder, stop_signal=9)
