"""`relay completion`, and the completion of names from the configuration."""

import os
from collections import defaultdict
from typing import Final

import click
from click.shell_completion import BashComplete, CompletionItem, FishComplete, ZshComplete

from relay.commands import Globals
from relay.commands.output import print_text
from relay.errors import RelayError

VARIABLE: Final = "_RELAY_COMPLETE"
"""The environment variable by which a shell asks click for completions."""


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_context
def completion(ctx: click.Context, shell: str, as_json: bool) -> None:
    """Print a script that makes SHELL complete commands, options, and the names of sinks and adoptions.

    The names come from the configuration, not from the database. For zsh, add this to ~/.zshrc after compinit: eval
    "$(relay completion zsh)"
    """
    script = {"bash": BashComplete, "zsh": ZshComplete, "fish": FishComplete}[shell]
    print_text("script", script(ctx.find_root().command, {}, "relay", VARIABLE).source(), as_json=as_json)


def sink_names(ctx: click.Context, prefix: str) -> list[CompletionItem]:
    """Return the configured sinks whose names start with `prefix`."""
    return _configured_names(ctx, "sinks", prefix)


def adoption_names(ctx: click.Context, prefix: str) -> list[CompletionItem]:
    """Return the configured adoptions whose names start with `prefix`."""
    return _configured_names(ctx, "adopt", prefix)


def _configured_names(ctx: click.Context, section: str, prefix: str) -> list[CompletionItem]:
    """Return the names of the tables `[section.NAME]` that start with `prefix`.

    Nothing is validated, and no secret is read. A missing or invalid file gives no names, because an error message
    would garble the prompt.
    """
    from relay.config.sources import read_sources

    try:
        # Pass no known keys. They are only needed to detect misspelled variables, and loading them is slow.
        tables = read_sources(ctx.ensure_object(Globals).config, os.environ, defaultdict(tuple)).at(section)
    except RelayError:
        return []
    # The shell reads one name from each line.
    names = [name for name in tables if name.isprintable()] if isinstance(tables, dict) else []
    return [CompletionItem(name) for name in sorted(names) if name.startswith(prefix)]
