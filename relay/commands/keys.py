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
@click.option("--all", "everything", is_flag=True, help="Include keys that wait for a retry, or for a destination.")
@click.option("--limit", type=click.IntRange(1), help=f"Row limit. Default: {DEFAULT_LIMIT}; no limit with --json.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list.")
@click.pass_obj
def blocked(options: Globals, sink: str | None, everything: bool, limit: int | None, as_json: bool) -> None:
    """List the keys that a dead message has blocked.

    The list shows when and why each key was blocked, and how many messages are waiting.

    To unblock a key, use "relay dead requeue", which sends the blocking message again, or "relay keys release", which
    skips it.
    """
    from relay.admin.keys import stuck_keys
    from relay.telemetry.stats import read_bottlenecks

    if limit is None and not as_json:
        limit = DEFAULT_LIMIT
    with database_of(options, "relay keys blocked") as (database, _):
        check_sink(database, sink)
        waiting_keys = stuck_keys(database, sink=sink, everything=everything)
        rows = list(islice(waiting_keys, limit))
        has_more = next(waiting_keys, None) is not None
        bottlenecks = read_bottlenecks(database)
    hot_keys = {
        name: bottleneck
        for name, bottleneck in bottlenecks.items()
        if bottleneck.key is not None and sink in (None, name)
    }
    for name, bottleneck in hot_keys.items():
        print_notice(f'Sink "{name}" is behind. {bottleneck.text}')
    if as_json:
        print_json([_json_fields(row) for row in rows])
        return
    if not rows:
        empty_text = "no key waits for a retry, a hold or a destination" if hot_keys else "no key waits"
        click.echo(empty_text if everything else "no blocked keys; --all lists keys that wait for a retry, too")
        return
    print_table(TITLES, [_row(row) for row in rows])
    if has_more:
        click.echo("there are more: --limit", err=True)


@keys.command()
@click.argument("keys", nargs=-1, metavar="[KEY]...")
@single_option("--sink", metavar="NAME", help="The sink of the keys. Required, except with --all.")
@click.option("--all", "everything", is_flag=True, help="All keys that wait for an operator.")
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def release(options: Globals, keys: tuple[str, ...], sink: str | None, everything: bool, as_json: bool) -> None:
    """Unblock keys, so that their waiting messages are sent.

    If a key's first message has failed, it is retried now. If that message is dead, it is skipped.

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
        held_keys = on_hold(database, sink=sink, keys=keys or None)
        released = release(database, sink=sink, keys=keys or None)
    if as_json:
        print_json(
            {"released": len(released)}
            | ({"on_hold": [held_key._asdict() for held_key in held_keys]} if held_keys else {})
        )
    else:
        click.echo(f"released {counted(len(released), 'key')}")
    notices = [
        f'key "{shown_key(held_key.key)}" of sink {held_key.sink} still waits, for hold {held_key.hold}: '
        f"relay release-hold {held_key.hold}"
        for held_key in held_keys[:DEFAULT_LIMIT]
    ]
    waiting = {*released, *(held_key.key for held_key in held_keys)}
    if unknown_keys := ", ".join(f'"{shown_key(key)}"' for key in keys if key not in waiting):
        notices.append(f"no messages of these keys wait: {unknown_keys}; relay keys blocked --all lists those that do")
    if notices and not released:
        raise RelayError("; ".join(notices))
    for line in notices:
        print_notice(line)


def _json_fields(key: WaitingKey) -> dict[str, Any]:
    return {**key._asdict(), "since": timestamp(key.since), "retry_at": key.retry_at and timestamp(key.retry_at)}


def _row(key: WaitingKey) -> tuple[str, ...]:
    from relay.admin.keys import NEXT_TRY

    retry = timestamp(key.retry_at) if key.retry_at and key.waits_for == "retry" else NEXT_TRY[key.waits_for]
    return (key.sink, shown_key(key.key), f"{key.waiting:,}", timestamp(key.since), retry, one_line(key.reason or ""))
