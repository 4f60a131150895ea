"""`relay publish` and `relay enqueue`: write one message from the arguments, or one for each line of standard input."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from relay import Event, Job, RawJson
from relay.commands import Globals
from relay.commands.connection import applied_sinks, open_database
from relay.commands.lines import BadLine, Line, batches
from relay.commands.options import Word, duration, future_moment, header, single_option, stacked
from relay.commands.output import begin_json_list, print_json, print_notice
from relay.config.key_paths import nearest
from relay.database.migrations import refuse_foreign
from relay.errors import ActionRequired, InvalidMessage, RelayError, UsageError
from relay.runtime.terminal import shown, shown_key
from relay.write.calls import Ids, write
from relay.write.messages import NewRow, many_rows
from sinks.basics.patterns import matches

if TYPE_CHECKING:
    from relay.config.settings import BaseSettings
    from relay.database.connection import Database

STDIN = "-"

POSITION = re.compile(r"(?:events|jobs)\[(\d+)\]\.")
"""Matches the prefix, such as `events[3].`, by which an error of `many_rows` names a message."""

RowsOf = Callable[[list[str]], list[NewRow]]
"""A function that validates JSON texts, and returns the row of a message for each."""


_message_options = stacked(
    click.option(
        "--run-at", type=future_moment, metavar="TIME", help="Not before: 5m (from now), or 2026-01-31T12:00:00Z."
    ),
    click.option(
        "--max-attempts",
        type=click.IntRange(1),
        metavar="N",
        help="Attempts before the message is dead. Default: the sink's max_attempts.",
    ),
    click.option(
        "--dedupe-key", metavar="TEXT", help="If a waiting message of this kind has this key, print: duplicate."
    ),
    click.option(
        "--on-duplicate",
        type=Word(["keep", "replace", "debounce"]),
        help="With --dedupe-key: what to do with the pending duplicate.",
    ),
    click.option(
        "--max-wait", type=duration, metavar="DURATION", help="With debounce and --run-at: longest total delay."
    ),
    click.option(
        "--expires-at", type=future_moment, metavar="TIME", help="Do not send after; same formats as --run-at."
    ),
    click.option(
        "--priority",
        type=click.Choice(["urgent", "high", "normal", "low"], case_sensitive=False),
        help="In a backlog, higher priorities are sent first. Default: normal.",
    ),
    click.option("--key", metavar="TEXT", help="Ordering key."),
    click.option(
        "--header",
        "headers",
        type=header,
        multiple=True,
        metavar="NAME=TEXT",
        help="A header; NAME:=JSON for a value that is not text. May be repeated.",
    ),
    single_option(
        "--sink", metavar="NAME", help="Send to this sink and ignore the routes. For several, use NAME,NAME."
    ),
    click.option("--json", "as_json", is_flag=True, help="Print JSON."),
)


@click.command()
@click.argument("kind")
@click.argument("payload", default="{}", metavar="[PAYLOAD|-]")
@_message_options
@click.option("--message-id", type=click.UUID, metavar="UUID", help="Idempotency key. Default: a new UUID.")
@click.pass_obj
def publish(options: Globals, /, payload: str, message_id: UUID | None, as_json: bool, **fields: Any) -> None:
    """Write a message and print its message id.

    PAYLOAD is JSON. With -, each line of standard input is the payload of one message.
    """
    if payload == STDIN and message_id is not None:
        raise UsageError("expected one message with --message-id, got standard input")
    event = partial(Event, message_id=message_id, **_fields(payload, fields))

    def rows_of(texts: list[str]) -> list[NewRow]:
        return many_rows((event(payload=RawJson(text)) for text in texts), Event, "events")

    _write(options, fields, payload, as_json, rows_of)


@click.command()
@click.argument("kind")
@click.argument("args", default="[]", metavar="[ARGS|-]")
@_message_options
@click.pass_obj
def enqueue(options: Globals, /, args: str, as_json: bool, **fields: Any) -> None:
    """Write a job and print its message id.

    ARGS is a JSON array. With -, each line of standard input holds the arguments of one job.
    """
    job = partial(Job, **_fields(args, fields))

    def rows_of(texts: list[str]) -> list[NewRow]:
        return many_rows((job(args=RawJson(text)) for text in texts), Job, "jobs")

    _write(options, fields, args, as_json, rows_of)


def _fields(argument: str, options: dict[str, Any]) -> dict[str, Any]:
    if argument == STDIN and options["dedupe_key"] is not None:
        raise UsageError("expected one message with --dedupe-key, got standard input")
    max_wait = None if options["max_wait"] is None else timedelta(seconds=options["max_wait"])
    return {**options, "headers": dict(options["headers"]) or None, "max_wait": max_wait}


def _warn_of_unknown(database: Database, settings: BaseSettings, sinks: str | None) -> None:
    """Warn about unknown names in the comma-separated `sinks`. They are allowed, as another relay may serve them."""
    if not sinks:
        return
    try:
        sink_names = applied_sinks(database)
        origin = "applied"
    except ActionRequired:  # This role lacks the privilege to read the sinks.
        sink_names = list(settings.sink_names)
        origin = "configured here"
    for name in filter(None, sinks.split(",")):
        if name not in sink_names:
            print_notice(
                f'sink "{shown(name)}" is not {origin} ({nearest(name, sink_names)}): its messages wait until it is'
            )


def _unrouted_warning(database: Database, settings: BaseSettings, kind: str) -> str | None:
    """Return a warning if no route matches `kind`. Such messages wait until `relay apply` adds a route."""
    from relay.admin import routing

    if routing.may_read_routes(database):
        is_routed = bool(routing.routes(database, kind=kind))
        origin = "applied"
    else:
        routes = settings.sources.at("routes")
        if not isinstance(routes, list) or not all(isinstance(route, dict) for route in routes):
            return None
        is_routed = any(matches(str(route.get("kind")), kind) for route in routes)
        origin = "configured here"
    if is_routed:
        return None
    return f'Warning: no route that is {origin} matches kind "{shown_key(kind)}": its messages wait until one does'


def _write(options: Globals, fields: dict[str, Any], argument: str, as_json: bool, rows_of: RowsOf) -> None:
    settings = options.base()
    with closing(open_database(settings, name="relay write", needs="relay_writer")) as database:
        # The schema version is not checked: a role that may only insert cannot read it.
        refuse_foreign(database.query, only_reads=True)
        _warn_of_unknown(database, settings, fields["sink"])
        warning = None if fields["sink"] else _unrouted_warning(database, settings, fields["kind"])
        if argument == STDIN:
            _write_lines(database, as_json, rows_of)
        else:
            _write_one(database, as_json, rows_of, argument)
    if warning:
        print_notice(warning)


def _insert(database: Database, rows: list[NewRow]) -> Ids:
    """Write rows in one transaction. Callers validate them first, because a long line could make it time out."""
    with database.transaction() as conn:
        message_ids: Ids = write(conn, rows, list, require_transaction=True)
    return message_ids


def _write_one(database: Database, as_json: bool, rows_of: RowsOf, text: str) -> None:
    try:
        [message_id] = _insert(database, rows_of([text]))
    except InvalidMessage as error:
        raise UsageError(POSITION.sub("", str(error))) from error
    if as_json:
        print_json({"message_id": message_id})
    else:
        click.echo(_id_text(message_id))


def _write_lines(database: Database, as_json: bool, rows_of: RowsOf) -> None:
    """Write a message for each non-blank line of standard input, and print the message ids.

    Each batch of lines is one transaction, and only committed ids are printed.
    """
    with _id_printer(as_json) as print_ids:
        try:
            for batch in batches(sys.stdin.fileno()):
                with _errors_with_line_numbers(batch):
                    message_ids = _insert(database, rows_of([line.text for line in batch]))
                print_ids(message_ids)
        except BadLine as error:
            raise RelayError(f"{error}; nothing was written from line {error.first_unwritten_line} on") from error


@contextmanager
def _id_printer(as_json: bool) -> Iterator[Callable[[Sequence[UUID | None]], None]]:
    """Yield a function that prints message ids at once. With `as_json` they form one list, also after an error."""
    if not as_json:
        yield lambda message_ids: click.echo("\n".join(map(_id_text, message_ids)))
        return
    begin_json_list()
    separator = "[\n"

    def print_items(message_ids: Sequence[UUID | None]) -> None:
        nonlocal separator
        items = (json.dumps({"message_id": message_id}, default=str) for message_id in message_ids)
        click.echo(separator + ",\n".join(items), nl=False)
        separator = ",\n"

    try:
        yield print_items
    finally:
        click.echo("[]" if separator == "[\n" else "\n]")


@contextmanager
def _errors_with_line_numbers(batch: list[Line]) -> Iterator[None]:
    """Add to an error the number of the line that caused it, and the first line that was not written."""
    try:
        yield
    except MemoryError:
        lines = f"line {batch[-1].number}: expected a line that fits into this process's memory, got a longer one"
        raise RelayError(f"{lines}; nothing was written from line {batch[0].number} on") from None
    except RelayError as error:
        position = POSITION.match(str(error))
        text = _problem_of_line(batch[int(position[1])], error) if position else str(error)
        raise RelayError(f"{text}; nothing was written from line {batch[0].number} on") from error


def _problem_of_line(line: Line, error: RelayError) -> str:
    syntax = error.__cause__
    if not isinstance(syntax, json.JSONDecodeError):
        return f"line {line.number}: {POSITION.sub('', str(error))}"
    problem = f"line {line.number}: expected JSON with one value per line, got an error at column {syntax.colno}"
    remedy = {"[": "; jq -c '.[]' prints each item of an array as a line", "{": "; jq -c . prints an object as a line"}
    # If a JSON value continues on the next line, the parser fails at the end of this line.
    is_multiline = syntax.pos >= len(line.text) - 1
    hint = remedy.get(line.text[0], "") if is_multiline else ""
    return f"{problem} ({syntax.msg}){hint}"


def _id_text(message_id: UUID | None) -> str:
    return str(message_id) if message_id else "duplicate"
