"""The command `relay` as a person runs it: a process of its own, with a file and a database."""

from __future__ import annotations

import json
import os
import pty
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from relay.admin.apply import apply
from relay.config.load import load
from relay.database.connection import Database
from tests.servers import forked

SINKS = """
[sinks.emails]
type = "memory"

[sinks.orders]
type = "memory"
order = "key"
shards = 8

[[routes]]
kind = "Send*"
sink = "emails"

[[routes]]
kind = "order.*"
sink = "orders"
"""


class Terminal:
    """A command that waits for an answer. `screen` is its output since the last answer."""

    def __init__(self, process: subprocess.Popen[bytes], keyboard: int) -> None:
        self.process, self._keyboard = process, keyboard
        self.screen = self.transcript = ""
        self._read()

    def answer(self, *lines: str) -> str:
        """Type each line at a prompt, and return the output after the last one."""
        for line in lines:
            assert self.process.returncode is None, self.transcript
            os.write(self._keyboard, f"{line}\n".encode())
            self.transcript += f"{line}\n"
            print(line)
            self._read()
        return self.screen

    def _read(self) -> None:
        output = b""
        while not output.endswith((b"\n> ", b"[y/N]: ")):
            assert select.select([self.process.stdout], [], [], 100)[0], output
            if not (data := os.read(self.process.stdout.fileno(), 65536)):
                self.process.wait(100)
                break
            output += data
        self.screen = output.decode()
        self.transcript += self.screen
        print(self.screen, end="")


@dataclass(frozen=True)
class Command:
    """Runs `relay` on one database, in a folder whose relay.toml `configure` writes."""

    url: str
    folder: Path

    def configure(self, text: str) -> None:
        (self.folder / "relay.toml").write_text(text, encoding="utf-8")

    def start(self, *args: str, **env: str) -> subprocess.Popen[str]:
        """Without waiting for its end."""
        return forked.popen(
            [sys.executable, "-m", "relay", *args],
            cwd=self.folder,
            env=self._environment(env),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    @contextmanager
    def terminal(self, *args: str) -> Iterator[Terminal]:
        """With a terminal as its input, so that it asks questions."""
        keyboard, stdin = pty.openpty()
        argv, output = [sys.executable, "-m", "relay", *args], {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with forked.popen(argv, cwd=self.folder, env=self._environment({}), stdin=stdin, **output) as process:
            try:
                yield Terminal(process, keyboard)
            finally:
                process.kill()
                os.close(keyboard)
                os.close(stdin)

    def run(self, *args: str, stdin: str = "", **env: str) -> subprocess.CompletedProcess[str]:
        """To its end, however it ends."""
        process = self.start(*args, **env)
        try:
            stdout, stderr = process.communicate(stdin, timeout=100)
        finally:
            process.kill()
        return subprocess.CompletedProcess(args, process.returncode, stdout, stderr)

    def __call__(self, *args: str, stdin: str = "", **env: str) -> str:
        """What it printed; it must succeed."""
        done = self.run(*args, stdin=stdin, **env)
        assert done.returncode == 0, f"relay {' '.join(args)} ended with {done.returncode}: {done.stderr}"
        return done.stdout

    def json(self, *args: str, stdin: str = "") -> Any:
        """The document that it printed; it must succeed."""
        return json.loads(self(*args, "--json", stdin=stdin))

    def _environment(self, env: dict[str, str]) -> dict[str, str]:
        others = {name: value for name, value in os.environ.items() if not name.startswith("RELAY_")}
        return {**others, "RELAY_DATABASE_URL": self.url, **env}


def configured(url: str, folder: Path) -> Command:
    """The command with the file `SINKS`, which is applied already."""
    command = Command(url, folder)
    command.configure(SINKS)
    with closing(Database(url)) as database:
        apply(database, load(folder / "relay.toml", {"RELAY_DATABASE_URL": url}))
    return command
