"""Prints the steps that are due in a migration off a job library. They are sections of the library's page."""

from __future__ import annotations

import posixpath
import re
import shutil
import sys
import textwrap
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import click

from relay.basics.statements import shipped_folder
from relay.commands.docs import sections

if TYPE_CHECKING:
    from relay.config.adoptions import AdoptionSettings

FOLDER: Final = "migrating/libraries"
FIRST_STEPS: Final = "before-the-first-job-moves"
FULL_SHARE_STEPS: Final = "at-100"
LAST_STEPS: Final = "after-the-finish"
"""The anchors of the three sections that every library's page has."""
_LINK: Final = re.compile(r"\[([^\]]+)\]\(([^)]+)\)")
_CODE_BLOCK: Final = re.compile(r"^ *```\w*\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
_CONTINUATION: Final = re.compile(r"(?<=\S)\n *(?=\S)(?!\d+\. |- )")
"""Matches a line break inside a paragraph or a list item."""


def print_steps(adoption: AdoptionSettings, anchor: str) -> None:
    """Print a section of the library's page, unless there is no page or it describes another broker."""
    library = adoption.adapter
    page = shipped_folder("docs") / FOLDER / f"{adoption.library}.md"
    if adoption.is_bridge or not page.is_file() or not library.has_steps_for(library.place.sink_type):
        return
    section = next(section for section in sections(page.read_text(encoding="utf-8")) if section.anchor == anchor)
    click.echo(f"\n{section.title} (relay docs {adoption.library}):")
    for line in _plain_lines(section.text.partition("\n")[2]):
        click.echo(line)


def _plain_lines(markdown: str) -> Iterator[str]:
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else sys.maxsize
    # The pattern has one group, so the parts alternate between prose and code.
    for index, part in enumerate(_CODE_BLOCK.split(markdown)):
        if index % 2:
            yield from textwrap.indent(textwrap.dedent(part), " " * 7).splitlines()
            continue
        text = _LINK.sub(_link_as_command, _CONTINUATION.sub(" ", part)).replace("**", "")
        for line in filter(str.strip, text.splitlines()):
            yield textwrap.fill(
                f"  {line}", width, subsequent_indent=" " * 5, break_long_words=False, break_on_hyphens=False
            )


def _link_as_command(link: re.Match[str]) -> str:
    return f"{link[1]} (relay docs {posixpath.normpath(f'{FOLDER}/{link[2]}')})"
