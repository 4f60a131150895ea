"""Follows the section "Quick start" of the docs page, step by step.

It departs from the page only where the tests' machine must: gems come from Debian, so `rails new` leaves out the parts
whose gems are not unpacked; the servers are the tests' own; and `relay` runs outside the suite's root,
with the arguments and variables that `bin/relay` gave to a stand-in.
"""

import json
import re
import shlex
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from tests.command import Command
from tests.rails.relay_process import running
from tests.servers.base import LOCALHOST, free_port
from tests.servers.rails import NEWEST, OLDEST, Ruby

PAGE = Path(__file__).parents[2] / "docs" / "writing" / "rails.md"
SKIPPED = "git action-mailbox action-text active-storage action-cable javascript jbuilder system-test bootsnap"
SKIPPED_IN = {NEWEST: "asset-pipeline", OLDEST: "sprockets spring listen webpack-install"}
STAND_IN = """#!/usr/bin/ruby
require "json"
puts JSON.generate([ARGV, ENV.select { |name, _| name.match?(/^(RELAY_|REDIS_|PG)/) }])
"""


@dataclass(frozen=True)
class Step:
    """A command, or the text of the file `path`."""

    text: str
    path: str | None = None


def steps():
    """The steps that install the gem, and those that use it."""
    section = PAGE.read_text().partition("## Quick start\n")[2].partition("\n## ")[0]
    found = []
    for language, text in re.findall(r"^```(\w+)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL):
        if language == "console":
            found += [Step(line.removeprefix("$ ")) for line in text.splitlines()]
        else:
            found.append(Step(text, path=text.partition("\n")[0].removeprefix("# ")))
    first_use = next(number for number, step in enumerate(found) if step.text == "bin/dev &")
    return found[:first_use], found[first_use:]


class Terminal(ExitStack):
    """Takes the steps; what they start in the background runs until it is closed."""

    def __init__(self, shell: Ruby, database_url: str):
        super().__init__()
        self.shell = shell
        self.database_url = database_url
        self.relay_process = None
        self.output = ""

    @property
    def relay(self):
        return Command(self.database_url, self.shell.folder)

    def take(self, step):
        if step.path == "Gemfile":
            with (self.shell.folder / "Gemfile").open("a") as file:
                file.write(step.text.replace("REPO_URL", f"file://{self.shell.env['HOME']}/repository"))
        elif step.path:
            (self.shell.folder / step.path).write_text(step.text)
        else:
            self._type(step.text)

    def start_relay(self):
        self.relay_process = self.enter_context(running(self.relay, REDIS_URL=self.shell.env["REDIS_URL"]))

    @property
    def with_relay(self):
        """The shell with a stand-in for `relay` on its PATH, behind the application's own bin/."""
        program = self.shell.root / self.shell.env["HOME"].lstrip("/") / "programs" / "relay"
        program.parent.mkdir(exist_ok=True)
        program.write_text(STAND_IN)
        program.chmod(0o755)
        return self.shell.at(PATH=f"{self.shell.env['PATH']}:bin:{self.shell.inside(program.parent)}")

    def binstub(self, command):
        """The arguments and variables that a command of bin/relay gives to `relay`."""
        arguments, variables = json.loads(self.with_relay(f"{command} 2>tmp/stderr"))
        return arguments, variables | {"RELAY_CONFIG": f"{self.shell.root}{variables['RELAY_CONFIG']}"}

    def _type(self, command):
        match shlex.split(command):
            case ["rails", "new", name, *_]:
                self._rails_new(command, name)
            case ["cd", folder]:
                self.shell = self.shell.at(folder)
            case ["bin/relay", *_, ">", path]:
                arguments, variables = self.binstub(command.partition(">")[0])
                (self.shell.folder / path).write_text(self.relay(*arguments, **variables))
            case ["bin/dev", "&"]:
                self.enter_context(self.shell.at(PORT=str(free_port()), BINDING=LOCALHOST).sidekiq("bin/dev"))
            case _:
                self.output = self.shell(command)

    def _rails_new(self, command, name):
        skipped = f"{SKIPPED} {SKIPPED_IN[self.shell.suite]}".split()
        self.shell(" ".join([command, *(f"--skip-{part}" for part in skipped)]))
        # Without a source Bundler takes the installed gems, and asks no registry.
        gemfile = self.shell.folder / name / "Gemfile"
        gemfile.write_text(
            "".join(re.findall(r"""^gem ["'](?:rails|pg|sqlite3|puma)["'].*\n""", gemfile.read_text(), re.MULTILINE))
        )
