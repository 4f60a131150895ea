"""`relay pause`, `relay resume`. Every relay sees it at its next claim."""

from __future__ import annotations

import click

from relay.commands import Globals
from relay.commands.common import database_of, unknown_sink
from relay.commands.sinks_table import age
from relay.errors import UsageError
from relay.statements import statement
from relay.tables import one_line


@click.command()
@click.argument("sink")
@click.option("--reason", required=True, metavar="TEXT", help="The reason, shown by relay status.")
@click.pass_obj
def pause(options: Globals, sink: str, reason: str) -> None:
    """Stop deliveries to a sink. What is claimed is still sent; new messages wait."""
    reason = one_line(reason)
    if not reason:
        raise UsageError("expected a reason, got an empty text")
    with database_of(options, "relay pause") as (database, _):
        if not database.run(statement("admin/pause_sink"), {"sink": sink, "reason": reason}):
            raise unknown_sink(database, sink)
    click.echo(f'sink "{sink}" is paused: {reason}')


@click.command()
@click.argument("sink")
@click.pass_obj
def resume(options: Globals, sink: str) -> None:
    """Resume deliveries to a sink."""
    with database_of(options, "relay resume") as (database, _):
        before = database.query(statement("admin/resume_sink"), {"sink": sink})
        if not before:
            raise unknown_sink(database, sink)
    ((reason, seconds),) = before
    if reason is None:
        click.echo(f'sink "{sink}" was not paused')
    else:
        click.echo(f'sink "{sink}" is resumed; it was paused for {age(seconds)}: {one_line(reason)}')
