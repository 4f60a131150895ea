"""Prints the sections of `relay init --table`, or collects the fields of its JSON document."""

import shutil
import sys
import textwrap
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, TextIO

import click

from relay.commands import Globals
from relay.commands.output import print_json
from relay.runtime.terminal import shown


class Console(NamedTuple):
    options: Globals

    def report(self, **fields: Any) -> None:
        """Add fields to the JSON document, if one was asked for."""
        if self.options.as_json:
            print_json({**(self.options.document or {}), **fields})

    def print_section(self, title: str, lines: Sequence[str]) -> None:
        if lines:
            self.print("", title, *indented(lines))

    def print(self, *lines: str) -> None:
        if not self.options.as_json:
            click.echo(fitted(lines, sys.stdout))


def indented(lines: Iterable[str]) -> list[str]:
    return [f"  {line}" for line in lines]


def fitted(lines: Iterable[str], stream: TextIO) -> str:
    """Return escaped lines as one text. For a terminal they are wrapped, because it would break them inside words."""
    width = shutil.get_terminal_size().columns
    return "\n".join(_wrapped(line, width) if stream.isatty() else line for line in map(shown, lines))


def _wrapped(line: str, width: int) -> str:
    indent = "    " if line.startswith(" ") else ""
    return textwrap.fill(line, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
