"""A Markdown extension that fills the site's command reference with the `--help` text of every command."""

from collections.abc import Iterator
from typing import Final

import click
from markdown import Extension, Markdown
from markdown.preprocessors import Preprocessor

from relay.cli import cli

PLACEHOLDER: Final = "<!-- commands -->"
BEFORE_CODE_BLOCKS: Final = 100
"""The preprocessor's priority. Its text has code blocks, so it must run before the preprocessor for those."""


class CommandReference(Extension):
    """The extension that `mkdocs.yml` names."""

    def extendMarkdown(self, md: Markdown) -> None:
        md.preprocessors.register(_Filler(md), "command_reference", BEFORE_CODE_BLOCKS)


class _Filler(Preprocessor):
    def run(self, lines: list[str]) -> list[str]:
        return with_commands("\n".join(lines)).split("\n")


def with_commands(markdown: str) -> str:
    """Replace the placeholder, if the page has one."""
    if PLACEHOLDER not in markdown:
        return markdown
    return markdown.replace(PLACEHOLDER, "\n".join(_sections(cli, "relay", None)))


def _sections(command: click.Command, name: str, parent: click.Context | None) -> Iterator[str]:
    """Yield one Markdown section for `command`, and one for each of its sub-commands."""
    context = click.Context(command, parent, name, terminal_width=100, **command.context_settings)
    yield f"## {context.command_path}\n\n```text\n{command.get_help(context)}\n```\n"
    if isinstance(command, click.Group):
        for child_name in command.list_commands(context):
            if (child := command.get_command(context, child_name)) and not child.hidden:
                yield from _sections(child, child_name, context)
