"""`relay trace`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from relay.admin import jids
from relay.commands import Globals
from relay.commands.connection import database_of, warn_if_unknown_sink, warn_of_table_rows
from relay.commands.message_ids import parse_identifier, split
from relay.commands.options import moment, single_option
from relay.commands.output import print_json, print_notice
from relay.errors import UsageError
from relay.runtime.terminal import counted, one_line, shown, shown_key

if TYPE_CHECKING:
    from relay.history.trace import Trace

SCAN_TIMEOUT_S = 600.0
"""The statement timeout in seconds. It is long because no index covers `message_id` or `key`."""


@click.command()
@click.argument("message", type=parse_identifier, required=False, metavar="[ID|MESSAGE_ID|JID]")
@single_option("--key", metavar="KEY", help="The messages of this key, instead of one message.")
@single_option("--sink", metavar="NAME", help="Only messages of this sink.")
@single_option("--since", type=moment, metavar="TIME", help="Search the history from: 2h (ago), 2026-01-31T12:00:00Z.")
@click.option("--limit", type=click.IntRange(1, 1000), default=20, metavar="N", help="Show the newest N. Default: 20.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def trace(
    options: Globals,
    message: int | UUID | None,
    key: str | None,
    sink: str | None,
    since: timedelta | datetime | None,
    limit: int,
    as_json: bool,
) -> None:
    """Show the path of a message in each sink: written, routed, attempted, sent, consumed. Payloads are not shown.

    A MESSAGE_ID or a Sidekiq JID shows the message's copies in all sinks. An ID shows a single copy. A delivered
    message can be found only if its sink keeps a history.
    """
    from relay.admin.dead import resolve_time
    from relay.history import trace as tracing

    if message is None and key is None:
        raise UsageError("expected either an ID, a MESSAGE_ID or --key, got neither")
    if message is not None and key is not None:
        raise UsageError("expected either an ID, a MESSAGE_ID or --key, got both")
    with database_of(options, "relay trace", timeout=SCAN_TIMEOUT_S) as (database, _):
        warn_if_unknown_sink(database, sink)
        warn_of_table_rows(database, sink)
        since_time = resolve_time(database, since)
        ids, message_ids = split([] if message is None else [message])
        find = partial(tracing.find, database, id=ids[0] if ids else None, key=key, sink=sink, since=since_time)
        # An application that sets its own jids may have given the same jid to several messages.
        message_ids = jids.to_message_ids(database, message_ids, "anywhere", since_time)
        resolved_ids: Sequence[UUID | None] = message_ids or [None]
        traces = [
            message_trace
            for message_id in resolved_ids[: limit + 1]
            for message_trace in find(message_id=message_id, limit=limit + 1)
        ]
        if len(traces) > limit:
            del traces[:-limit]
            print_notice(f"only the newest {limit:,} are shown: --limit")
        without_history = tracing.without_history(database, sink)
    if any(message_trace.state == "delivered" for message_trace in traces):
        tracing.ask_brokers(traces, options.usable().sinks)
    if as_json:
        print_json({"messages": list(map(_document, traces)), "sinks_without_history": without_history})
        return
    for message_trace in traces:
        key_text = f"  key {shown_key(message_trace.key)}" if message_trace.key else ""
        click.echo(f"{message_trace.message_id}  {shown(message_trace.kind or '')}{key_text}")
        for step, time, text in _steps(message_trace):
            click.echo(f"  {step:<10} {_time(time) if time else '':<24}  {one_line(text)}".rstrip())
        click.echo()
    if not traces:
        since_text = "" if since is None else " since that time"
        sink_text = "" if sink is None else f", in sink {shown(sink)}"
        click.echo(f"no such message waits, is dead, or is in a history{since_text}{sink_text}")
    if without_history:
        names = ", ".join(without_history)
        click.echo(
            f'delivered messages are not shown for these sinks, which keep none unless you set "history": {names}'
        )


def _time(time: datetime) -> str:
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _document(message_trace: Trace) -> dict[str, Any]:
    fields = {
        name: _time(value) if isinstance(value, datetime) else value for name, value in vars(message_trace).items()
    }
    consumers = message_trace.consumers
    fields["consumers"] = None if consumers is None else [consumer._asdict() for consumer in consumers]
    return fields


def _steps(message_trace: Trace) -> Iterator[tuple[str, datetime | None, str]]:
    transaction = f"transaction {message_trace.transaction}" if message_trace.transaction else ""
    yield "written", message_trace.written_at, "" if message_trace.replay else transaction
    if message_trace.replay:
        yield "replayed", None, f"by replay {message_trace.replay}, {transaction}".removesuffix(", ")
    yield "routed", None, f"to sink {message_trace.sink}, id {message_trace.id}"
    if message_trace.failed_attempts:
        yield "failed", None, counted(message_trace.failed_attempts, "attempt")
    for error in message_trace.errors:
        yield "error", None, error
    for token in message_trace.unknown_claims:
        yield "claimed", None, f"token {token}; its outcome is unknown"
    if message_trace.worker:
        yield "claimed", message_trace.claimed_at, f"by {message_trace.worker}"
    if message_trace.state == "delivered":
        yield "sent", message_trace.at, " ".join(filter(None, (message_trace.destination, message_trace.position)))
        for consumer in message_trace.consumers or ():
            yield consumer.state, None, f"group {consumer.group}: {consumer.detail}"
        if not message_trace.consumers:
            yield "consumed?", None, message_trace.consumers_unknown or "no consumer group is known"
    elif message_trace.state != "claimed":
        yield message_trace.state, message_trace.at, message_trace.reason or ""
