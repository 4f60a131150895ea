"""`relay keys blocked`, `relay keys release`."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any

import click

from relay.commands import Globals
from relay.commands.connection import check_sink, database_of
from relay.commands.options import DEFAULT_LIMIT, reason, single_option
from relay.commands.output import print_json, print_notice
from relay.errors import RelayError, UsageError
from relay.runtime.terminal import counted, one_line, print_table, shown_key, timestamp

if TYPE_CHECKING:
    from relay.admin.keys import WaitingKey

TITLES = ("SINK", "KEY", "WAITING", "SINCE", "NEXT TRY", "REASON")


@click.group()
def keys() -> None:
    """List and release keys whose messages wait for an earlier one."""


@keys.command()
@single_option("--sink", metavar="NAME", help="Only keys of this sink.")
@click.option("--all", "everything", is_flag=True, help="Also keys that wait for a retry, or for a destination.")
@click.option("--limit", type=click.IntRange(1), help=f"Row limit. Default: {DEFAULT_LIMIT}; no limit with --json.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list.")
@click.pass_obj
def blocked(options: Globals, sink: str | None, everything: bool, limit: int | None, as_json: bool) -> None:
    """List the blocked keys, with when and why each was blocked and how many messages are waiting.

    To unblock a key, use "relay dead requeue", which sends the blocking message again, or "relay keys release", which
    skips it.
    """
    from relay.admin.keys import stuck_keys
    from relay.telemetry.stats import read_bottlenecks

    if limit is None and not as_json:
        limit = DEFAULT_LIMIT
    with database_of(options, "relay keys blocked") as (database, _):
        check_sink(database, sink)
        found = stuck_keys(database, sink=sink, everything=everything)
        rows = list(islice(found, limit))
        more = next(found, None) is not None
        behind = read_bottlenecks(database)
    hot = {name: one for name, one in behind.items() if one.key is not None and sink in (None, name)}
    for name, one in hot.items():
        print_notice(f'Sink "{name}" is behind. {one.text}')
    if as_json:
        print_json([_json_fields(row) for row in rows])
        return
    if not rows:
        nothing = "no key waits for a retry, a hold or a destination" if hot else "no key waits"
        click.echo(nothing if everything else "no blocked keys; --all lists keys that wait for a retry, too")
        return
    print_table(TITLES, [_row(row) for row in rows])
    if more:
        click.echo("there are more: --limit", err=True)


@keys.command()
@click.argument("keys", nargs=-1, metavar="[KEY]...")
@single_option("--sink", metavar="NAME", help="The sink of the keys. Required, except with --all.")
@click.option("--all", "everything", is_flag=True, help="All keys that wait for an operator.")
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def release(options: Globals, keys: tuple[str, ...], sink: str | None, everything: bool, as_json: bool) -> None:
    """Unblock keys: retry a key's failed message now, or skip its dead one.

    To send the dead message first, use "relay dead requeue", which also releases the key. A key that a hold has stopped
    waits until "relay release-hold".
    """
    from relay.admin.keys import on_hold, release

    if everything == bool(keys):
        raise UsageError("expected keys or --all, got " + ("both" if keys else "neither"))
    if keys and sink is None:
        raise UsageError("expected --sink with keys")
    with database_of(options, "relay keys release") as (database, _):
        check_sink(database, sink)
        held = on_hold(database, sink=sink, keys=keys or None)
        released = release(database, sink=sink, keys=keys or None)
    if as_json:
        print_json({"released": len(released)} | ({"on_hold": [one._asdict() for one in held]} if held else {}))
    else:
        click.echo(f"released {counted(len(released), 'key')}")
    left = [
        f'key "{shown_key(one.key)}" of sink {one.sink} still waits, for hold {one.hold}: relay release-hold {one.hold}'
        for one in held[:DEFAULT_LIMIT]
    ]
    waiting = {*released, *(one.key for one in held)}
    if others := ", ".join(f'"{shown_key(key)}"' for key in keys if key not in waiting):
        left.append(f"no messages of these keys wait: {others}; relay keys blocked --all lists those that do")
    if left and not released:
        raise RelayError("; ".join(left))
    for line in left:
        print_notice(line)


def _json_fields(key: WaitingKey) -> dict[str, Any]:
    return {**key._asdict(), "since": timestamp(key.since), "retry_at": key.retry_at and timestamp(key.retry_at)}


def _row(key: WaitingKey) -> tuple[str, ...]:
    from relay.admin.keys import NEXT_TRY

    retry = timestamp(key.retry_at) if key.retry_at and key.waits_for == "retry" else NEXT_TRY[key.waits_for]
    return (key.sink, shown_key(key.key), f"{key.waiting:,}", timestamp(key.since), retry, one_line(key.reason or ""))
