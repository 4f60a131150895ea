"""Follows the README of the example for Rails, step by step.

It departs from the README only where the tests' machine must: gems come from Debian, so `rails new` leaves out the
parts whose gems are not unpacked; the servers are the tests' own; and `relay` runs outside the suite's root,
with the arguments and variables that `bin/relay` gave to a stand-in.
"""

import json
import re
import shlex
from contextlib import ExitStack
from dataclasses import dataclass

from tests.harness.command import Command
from tests.harness.examples import BLOCK, commands
from tests.rails.relay_process import running
from tests.servers.base import LOCALHOST, free_port
from tests.servers.rails import NEWEST, OLDEST, Ruby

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


def steps(section):
    """The steps in a section of the README. The gem comes from git, as it does in a real application."""
    found = []
    for language, text in BLOCK.findall(section):
        if language == "ruby":
            from_git = text.replace('path: "../../../clients/ruby"', 'git: "REPO_URL", glob: "clients/ruby/*.gemspec"')
            found.append(Step(from_git, path="Gemfile"))
        found += map(Step, commands(text))
    return found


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
            case ["bin/relay", *_]:
                arguments, variables = self.binstub(command)
                self.output = self.relay(*arguments, **variables)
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
