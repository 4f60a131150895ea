"""`relay schedules`."""

import click

from relay.commands import Globals
from relay.commands.connection import database_of
from relay.commands.options import reason
from relay.commands.output import age, print_result
from relay.errors import RelayError
from relay.runtime.terminal import one_line

_json = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


@click.group()
def schedules() -> None:
    """Pause or resume a schedule, or run it now. "relay status" lists the schedules."""


@schedules.command()
@click.argument("schedule")
@reason(required=True)
@_json
@click.pass_obj
def pause(options: Globals, schedule: str, reason: str, as_json: bool) -> None:
    """Pause a schedule. Messages that it has already written are still sent."""
    from relay.admin.schedules import pause

    with database_of(options, "relay schedules pause", needs="relay_operator") as (database, _):
        pause(database, schedule, reason)
    document = {"schedule": schedule, "paused": reason}
    print_result(f'schedule "{schedule}" is paused: {one_line(reason)}', document, as_json=as_json)


@schedules.command()
@click.argument("schedule")
@reason()
@_json
@click.pass_obj
def resume(options: Globals, schedule: str, as_json: bool) -> None:
    """Resume a schedule from its next run. Runs that were missed during the pause are skipped."""
    from relay.admin.schedules import resume

    with database_of(options, "relay schedules resume", needs="relay_operator") as (database, _):
        reason, seconds = resume(database, schedule) or (None, None)
    text = "was not paused" if reason is None else f"is resumed; it was paused for {age(seconds)}: {one_line(reason)}"
    document = {"schedule": schedule, "resumed": reason is not None, "pause_reason": reason, "paused_seconds": seconds}
    print_result(f'schedule "{schedule}" {text}', document, as_json=as_json)


@schedules.command()
@click.argument("schedule")
@reason()
@_json
@click.pass_obj
def run(options: Globals, schedule: str, as_json: bool) -> None:
    """Write a schedule's message now, even if the schedule is paused. The next scheduled run is not affected.

    Exit code 1: nothing was written, because its dedupe_key is in use, or no route matches its kind.
    """
    from relay.admin.schedules import run_now

    with database_of(options, "relay schedules run", needs="relay_operator") as (database, _):
        outcome, message_id, tick = run_now(database, schedule)
    document = {"schedule": schedule, "outcome": outcome, "message_id": message_id and str(message_id), "tick": tick}
    text = f'schedule "{schedule}" wrote {f"the message {message_id}" if message_id else "nothing"}'
    print_result(text, document, as_json=as_json)
    if outcome == "duplicate":
        raise RelayError("a message with its dedupe_key waits or runs")
    if outcome == "no_route":
        raise RelayError("no route matches its kind: add one, then: relay apply")
