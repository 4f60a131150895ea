"""`relay hold`, `relay holds`, `relay release-hold`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from relay.commands import Globals
from relay.commands.connection import SCAN_TIMEOUT_S, check_sink, database_of
from relay.commands.options import content_options, duration, reason
from relay.commands.output import describe_hold, jsonable, print_json
from relay.errors import RelayError, UsageError
from relay.runtime.terminal import counted, print_table, progress, timestamp

if TYPE_CHECKING:
    from relay.admin.holds import ActiveHold

TITLES = ("HOLD", "MESSAGES OF", "WAITING", "SINCE", "UNTIL", "BY", "REASON")


@click.command()
@content_options
@click.option("--for", "seconds", type=duration, metavar="DURATION", help="End the hold after this time: 2h.")
@reason(required=True)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def hold(
    options: Globals,
    /,
    seconds: float | None,
    reason: str,
    as_json: bool,
    header: tuple[str, Any] | None,
    **params: Any,
) -> None:
    """Hold back the messages that match all filters, including future ones, until "relay release-hold".

    Messages that are already claimed are still sent. In an ordered sink, later messages with the same keys wait too.
    """
    from relay.admin import holds
    from relay.admin.messages import Filters, header_values

    if params["kind"] is None and params["key"] is None and header is None:
        raise UsageError("expected --kind, --key or --header, got none; to stop a whole sink: relay pause")
    if seconds == 0:
        raise UsageError("expected --for longer than 0")
    with database_of(options, "relay hold", SCAN_TIMEOUT_S) as (database, _):
        check_sink(database, params["sink"])
        filters = (
            Filters(**params)
            if header is None
            else Filters(header=header[0], header_values=header_values(header[1]), **params)
        )
        hold_id = holds.begin(database, filters, reason, seconds)
        if not as_json:
            click.echo(f"hold {hold_id} is in force; to end it: relay release-hold {hold_id}")
        due, filters = holds.due(database, filters)
        parked = 0
        with progress("held", due) as advance:
            for messages in holds.park(database, hold_id, filters):
                parked += messages
                advance(messages)
    if as_json:
        print_json({"hold": hold_id, "held": parked})
    else:
        click.echo(f"held {counted(parked, 'due message')}; new ones wait too")


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list.")
@click.pass_obj
def holds(options: Globals, as_json: bool) -> None:
    """List the active holds, and how many messages each one is holding.

    A message that matches several holds is counted only once. An adopted table's row counts once a relay has taken it.
    """
    from relay.admin.holds import listed

    with database_of(options, "relay holds") as (database, _):
        active_holds = listed(database)
    if as_json:
        print_json([jsonable(active_hold._asdict()) for active_hold in active_holds])
    elif active_holds:
        print_table(TITLES, [_row(active_hold) for active_hold in active_holds])
    else:
        click.echo("no holds")


@click.command("release-hold")
@click.argument("ids", nargs=-1, type=click.IntRange(1, 2**63 - 1), metavar="[HOLD]...")
@click.option("--all", "everything", is_flag=True, help="All holds.")
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def release_hold(options: Globals, ids: tuple[int, ...], everything: bool, as_json: bool) -> None:
    """End holds. The held messages are sent in order, unless another hold matches them."""
    from relay.admin.holds import end

    if everything == bool(ids):
        raise UsageError(f"expected numbers of holds (relay holds) or --all, got {'both' if ids else 'neither'}")
    with database_of(options, "relay release-hold") as (database, _):
        ended_ids = end(database, list(ids) or None)
    if as_json:
        print_json({"released": ended_ids})
    else:
        click.echo(f"released {counted(len(ended_ids), 'hold')}")
    if unknown_ids := [str(hold_id) for hold_id in ids if hold_id not in ended_ids]:
        raise RelayError(
            f"expected holds that are in force, got others: {', '.join(unknown_ids)}; relay holds lists them"
        )


def _row(active_hold: ActiveHold) -> tuple[str, ...]:
    until = timestamp(active_hold.until) if active_hold.until else "release-hold"
    return (
        str(active_hold.id),
        describe_hold(active_hold),
        f"{active_hold.waiting:,}",
        timestamp(active_hold.since),
        until,
        active_hold.role,
        active_hold.reason,
    )
