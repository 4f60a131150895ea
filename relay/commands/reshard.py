"""`relay reshard`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from relay.commands import Globals
from relay.commands.connection import database_of, unknown_sink
from relay.commands.options import reason
from relay.commands.output import confirm, print_json, print_notice
from relay.runtime.terminal import counted, progress

if TYPE_CHECKING:
    from relay.database.connection import Database

MAX_SHARDS = 1024
SCAN_TIMEOUT_S = 3600.0
"""The statement timeout in seconds. The final check scans the whole outbox."""


@click.command()
@click.argument("sink")
@click.argument("shards", type=click.IntRange(0, MAX_SHARDS), metavar="N")
@reason()
@click.option("--dry-run", is_flag=True, help="Show the plan and change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def reshard(options: Globals, sink: str, shards: int, dry_run: bool, yes: bool, as_json: bool) -> None:
    """Give a sink N shards, and move its messages to them. N = 0 makes the sink unordered.

    Writers continue, but deliveries to this sink pause. If the command is interrupted, run it again.

    Afterwards, put the same number into the configuration. Running relays continue by themselves, unless their
    configuration states the other order.
    """
    from relay.admin import reshard as resharding
    from relay.config.load import reload_stored

    with database_of(options, "relay reshard", timeout=SCAN_TIMEOUT_S) as (database, settings):
        sink_counts = resharding.shards_and_messages(database, sink)
        if sink_counts is None:
            raise unknown_sink(database, sink)
        if dry_run:
            _show_plan(sink, sink_counts, shards, as_json)
            return
        if not yes:
            confirm(f"{_plan(sink, sink_counts, shards)}. Go on?")
        old_shards, moved = _reshard(database, sink, shards)
    if as_json:
        print_json({"sink": sink, "before": old_shards, "shards": shards, "moved": moved, "dry_run": False})
    else:
        click.echo(
            f'sink "{sink}" has {_shards_text(shards)}; it had {_shards_text(old_shards)}; '
            f"moved {counted(moved, 'message')}"
        )
    configured = reload_stored(settings)[0].sinks.get(sink)
    if configured is None or configured.shards != shards:
        line = f'order = "key", shards = {shards}' if shards else 'order = "none"'
        print_notice(f"now update the configuration: [sinks.{sink}] {line}")
    if bool(old_shards) != bool(shards):
        print_notice("relays that state the other order do not serve the sink: change that, then send them SIGHUP")


def _reshard(database: Database, sink: str, shards: int) -> tuple[int, int]:
    """Run all steps. Return the former number of shards, and the number of moved messages."""
    from relay.admin import reshard as resharding

    old_shards = None
    moved = 0
    try:
        if (old_shards := resharding.begin(database, sink, shards, on_notice=print_notice)) is None:
            raise unknown_sink(database, sink)
        resharding.wait(database, sink, on_notice=print_notice)
        while True:
            with progress("pages", resharding.pages(database)) as advance:
                for pages, messages in resharding.move(database, sink):
                    moved += messages
                    advance(pages)
            if resharding.finish(database, sink, shards):
                break
    except BaseException as error:
        if old_shards is not None:
            print_notice(f'nothing is delivered to sink "{sink}" until this has finished: run it again')
        elif isinstance(error, KeyboardInterrupt):  # The interrupt may have arrived while `begin` was committing.
            print_notice(f'sink "{sink}" may be paused until this has finished: run it again')
        raise
    return old_shards, moved


def _plan(sink: str, sink_counts: tuple[int, int], shards: int) -> str:
    old_shards, messages = sink_counts
    return (
        f'Sink "{sink}" has {_shards_text(old_shards)} and {counted(messages, "message")}, and gets '
        f"{_shards_text(shards)}; its deliveries pause meanwhile"
    )


def _show_plan(sink: str, sink_counts: tuple[int, int], shards: int, as_json: bool) -> None:
    old_shards, messages = sink_counts
    if as_json:
        print_json({"sink": sink, "before": old_shards, "shards": shards, "messages": messages, "dry_run": True})
    else:
        click.echo(f"{_plan(sink, sink_counts, shards)}. Nothing was changed.")


def _shards_text(shards: int) -> str:
    return counted(shards, "shard") if shards else "no order"
