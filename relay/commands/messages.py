"""`relay messages list`, `show`, `cancel`, `delay`, `now`, `move`, `hand-over`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from relay.admin import jids
from relay.commands import Globals
from relay.commands.connection import (
    SCAN_TIMEOUT_S,
    check_sink,
    database_of,
    warn_if_paused,
    warn_if_unknown_sink,
    warn_of_table_rows,
)
from relay.commands.message_ids import describe_copies, parse_identifier, split
from relay.commands.options import (
    Word,
    change_options,
    content_options,
    future_moment,
    moment,
    page_limit,
    paging_options,
    show_options,
    single_option,
    stacked,
)
from relay.commands.output import (
    LONGEST_ERROR,
    LONGEST_TEXT,
    confirm,
    jsonable,
    print_fields,
    print_json,
    print_notice,
    print_page,
)
from relay.commands.running import cancel_jobs, list_jobs
from relay.errors import RelayError, UsageError
from relay.runtime.terminal import counted, cut, one_line, progress, timestamp

if TYPE_CHECKING:
    from relay.admin.messages import ChangeResult, Filters, LiveMessage, Operation
    from relay.database.connection import Database

TITLES = ("ID", "SINK", "KIND", "KEY", "STATE", "ATTEMPTS", "WRITTEN AT", "RUN AT", "ERROR")
SKIP_REASONS: dict[ChangeResult, str] = {
    "too_late": "too late: claimed, sent, or locked by another transaction; cancel --running stops a Python job",
    "in_doubt": "the broker may have them, as an earlier send was not confirmed; --force changes them too",
    "in_order": "later messages of their keys would overtake them; --force allows that, relay hold --key does not",
}
"""The explanation that is printed for each reason why a message was not changed."""
MOVE_SKIP_REASONS: dict[ChangeResult, str] = {
    "too_late": SKIP_REASONS["too_late"],
    "in_doubt": "the old broker may have them, as an earlier send was not confirmed; --force moves them too",
    "in_order": "their key is blocked, is already moving between sinks, or has another message that cannot move",
    "fanned_out": "they were written to several sinks; if the new sink was not one of them, add --copies",
    "duplicate": "a pending message of the new sink has their dedupe_key; cancel one of the two",
    "consumed": "they failed in a consumer of the new sink, whose other consumers would get them again",
}

CHANGE_ROWS = (
    "They will still be sent. Change or delete them in the table, and then run this again. "
    "To find the id of a row's message, run: relay messages list --header native_id=ID"
)
MOVE_ROWS = "They go to the sink in their [adopt.NAME], or else follow the routes. Change that, and restart the relays."
HAND_OVER_ROWS = 'To include scheduled rows, set scheduled = "now" in their [adopt.NAME], and restart the relays.'

STATES = ("due", "claimed", "later", "retrying", "held", "keys")
STATE_SYNONYMS = {
    "ready": "due",
    "scheduled": "later",
    "delayed": "later",
    "retry": "retrying",
    "hold": "held",
    "key": "keys",
    "behind a key": "keys",
}
"""Other words for the states, among them those of `relay trace` and the dashboard."""


filter_options = stacked(
    click.argument("ids", nargs=-1, type=parse_identifier, metavar="[ID|MESSAGE_ID|JID]..."),
    content_options,
    single_option("--dedupe-key", metavar="TEXT", help="Only messages with this dedupe_key."),
    click.option(
        "--state", "states", type=Word(STATES, STATE_SYNONYMS), multiple=True, help="Only this state. May be repeated."
    ),
    single_option("--error", metavar="TEXT", help="Only messages whose last error contains this text."),
    single_option(
        "--older-than",
        type=moment,
        metavar="TIME",
        help="Written before: 2h (ago), or 2026-01-31T12:00:00Z.",
    ),
    single_option("--newer-than", type=moment, metavar="TIME", help="Written since; same formats as --older-than."),
    click.option("--all", "everything", is_flag=True, help="All pending messages."),
)


def _filters_from_options(
    database: Database,
    *,
    ids: tuple[int | UUID, ...] = (),
    header: tuple[str, Any] | None = None,
    states: tuple[str, ...] = (),
    older_than: timedelta | datetime | None = None,
    newer_than: timedelta | datetime | None = None,
    **texts: Any,
) -> Filters:
    from relay.admin.dead import resolve_time
    from relay.admin.messages import Filters, header_values

    warn_if_unknown_sink(database, texts.get("sink"))
    row_ids, message_ids = split(ids)
    return Filters(
        row_ids,
        jids.to_message_ids(database, message_ids, "pending"),
        header=header[0] if header else None,
        header_values=header_values(header[1]) if header else None,
        states=list(states) or None,
        older_than=resolve_time(database, older_than),
        newer_than=resolve_time(database, newer_than),
        **texts,
    )


@click.group()
def messages() -> None:
    """List, show, cancel, reschedule or move pending messages."""


@messages.command("list")
@filter_options
@click.option("--running", is_flag=True, help="List the Python jobs that have run for over a second, the oldest first.")
@paging_options
@click.pass_obj
def list_(
    options: Globals, /, *, running: bool, limit: int | None, after: int, as_json: bool, everything: bool, **params: Any
) -> None:
    """List pending messages by id, without their payloads."""
    from relay.admin.messages import listed

    limit = page_limit(limit, everything=everything, as_json=as_json)
    with database_of(options, "relay messages", SCAN_TIMEOUT_S) as (database, _):
        filters = _filters_from_options(database, **params)
        if running:
            list_jobs(database, filters, limit=limit, after=after, as_json=as_json)
        else:
            warn_of_table_rows(database, filters.sink)
            matches = listed(database, filters, after=after, limit=None if limit is None else limit + 1)
            print_page(matches, limit, TITLES, _row, as_json=as_json, if_empty="no messages")


@messages.command()
@click.argument("id", type=parse_identifier, required=False, metavar="[ID|MESSAGE_ID|JID]")
@single_option("--dedupe-key", metavar="TEXT", help="The message with this dedupe_key.")
@single_option("--sink", metavar="NAME", help="The sink, if the message goes to several.")
@show_options
@click.pass_obj
def show(options: Globals, /, id: int | UUID | None, payload: bool, as_json: bool, **params: Any) -> None:
    """Show the details of a pending message.

    The output has the message's state, what it is waiting for, its headers and its errors.
    """
    from relay.admin.messages import find

    if id is None and params["dedupe_key"] is None:
        raise UsageError("expected an id, a message_id or --dedupe-key, got none")
    with database_of(options, "relay messages", SCAN_TIMEOUT_S) as (database, _):
        filters = _filters_from_options(database, ids=() if id is None else (id,), **params)
        matches = list(islice(find(database, filters, payload=payload), 2))
        copies = _copies(database, filters) if len(matches) > 1 else None
        warn_of_table_rows(database, filters.sink)
    if not matches:
        raise RelayError(
            "no such pending message: it was delivered, cancelled or never written, or is dead (relay dead list)"
        )
    if len(matches) > 1:
        print_notice(f"there are more such messages: {copies or 'relay messages list names them all'}")
    if as_json:
        print_json(jsonable(matches[0]))
    else:
        print_fields(jsonable(matches[0]))


@messages.command()
@filter_options
@click.option("--force", is_flag=True, help="Include messages that the broker may already have.")
@click.option(
    "--running", is_flag=True, help="Only Python jobs that are running: stop them, and delete their messages."
)
@change_options
@click.pass_obj
def cancel(options: Globals, /, force: bool, running: bool, **params: Any) -> None:
    """Delete pending messages permanently.

    Messages that are being sent are kept. To stop a Python job that is running, pass --running.
    """
    from relay.admin.messages import CANCEL

    with database_of(options, "relay messages", SCAN_TIMEOUT_S) as (database, _):
        if running:
            modes = {name: params.pop(name) for name in ("yes", "dry_run", "as_json")}
            cancel_jobs(database, _required_filters(database, **params), **modes)
        else:
            operation = replace(CANCEL, spares=frozenset()) if force else CANCEL
            _change(database, operation, ("cancel", "cancelled"), **params)


@messages.command()
@filter_options
@single_option(
    "--until", type=future_moment, required=True, metavar="TIME", help="2h (from now), or 2026-01-31T12:00:00Z."
)
@click.option("--force", is_flag=True, help="Include messages that the broker may have, and allow reordering a key.")
@change_options
@click.pass_obj
def delay(options: Globals, /, until: timedelta | datetime, force: bool, **params: Any) -> None:
    """Postpone pending messages until a given time."""
    from relay.admin.dead import resolve_time
    from relay.admin.messages import Operation, set_run_at

    with database_of(options, "relay messages", SCAN_TIMEOUT_S) as (database, _):
        write = partial(set_run_at, run_at=resolve_time(database, -until if isinstance(until, timedelta) else until))
        operation = Operation(write, frozenset(() if force else ["in_doubt", "in_order"]))
        _change(database, operation, ("delay", "delayed"), **params)


@messages.command()
@filter_options
@change_options
@click.pass_obj
def now(options: Globals, /, **params: Any) -> None:
    """Make scheduled or retrying messages due now.

    To unblock a key, use "relay keys release". To end a hold, use "relay release-hold".
    """
    from relay.admin.messages import Operation, set_run_at

    with database_of(options, "relay messages", SCAN_TIMEOUT_S) as (database, _):
        _change(
            database, Operation(set_run_at), ("reschedule", "rescheduled"), states_of=("later", "retrying"), **params
        )


@messages.command()
@filter_options
@single_option("--to-sink", required=True, metavar="NAME", help="The sink to move the messages to.")
@click.option("--as-routed", is_flag=True, help="Only messages that the routes now send to --to-sink, not --sink.")
@click.option("--copies", is_flag=True, help="Include messages that were written to several sinks.")
@click.option("--force", is_flag=True, help="Include messages that the old broker may have, and those of blocked keys.")
@change_options
@click.pass_obj
def move(
    options: Globals,
    /,
    to_sink: str,
    as_routed: bool,
    copies: bool,
    force: bool,
    yes: bool,
    dry_run: bool,
    as_json: bool,
    **params: Any,
) -> None:
    """Move pending messages to another sink.

    Change the routes first. The messages move from --sink to --to-sink, and keep their ids, times and attempts. If both
    sinks are ordered, each key keeps its order, and the old sink is paused during the move.
    """
    from relay.admin.messages import written_by_now
    from relay.admin.move import Move

    if params["sink"] in (None, to_sink):
        raise UsageError(f"expected --sink and --to-sink with two different sinks, got only {to_sink}")
    with database_of(options, "relay messages", SCAN_TIMEOUT_S) as (database, _):
        check_sink(database, to_sink)
        filters = written_by_now(database, _required_filters(database, **params))
        missing_ids = _missing_ids(database, filters)
        tables = warn_of_table_rows(database, filters.sink, MOVE_ROWS)
        mover = Move(
            database, filters, to_sink, as_routed=as_routed, copies=copies, force=force, on_notice=print_notice
        )
        results = mover.preview() if dry_run or not yes else Counter()
        total = results.total()
        if dry_run:
            del results["changed"]
        else:
            if total:
                confirm(f'Move {counted(results["changed"], "message")} to sink "{to_sink}"?')
            results = _collect(mover.run(), "moved", total or None)
            if results["changed"]:
                warn_if_paused(database, to_sink)
    _report(results, total, ("move", "moved"), MOVE_SKIP_REASONS, tables, dry_run=dry_run, as_json=as_json)
    _check_named(filters, missing_ids, results, "moved", dry_run=dry_run)


@messages.command("hand-over")
@filter_options
@change_options
@click.pass_obj
def hand_over(options: Globals, /, **params: Any) -> None:
    """Send scheduled jobs to Celery or Sidekiq early.

    Relays send the jobs of --sink now, and Celery or Sidekiq keeps each job until it is due. Use this command before
    you remove the outbox. A job that expires before it is due stays in the outbox.
    """
    from relay.admin import messages as messages_admin

    sink = params["sink"] or ""
    sink_settings = options.settings(brokers=False).sinks.get(sink)
    if sink_settings is None or not sink_settings.sink_class.takes_hand_over(sink_settings.options):
        raise UsageError(f'--sink: expected a sink for Celery or Sidekiq in the configuration, got "{sink}"')
    params |= {"states_of": ("later",), "expires_later": True, "advice": HAND_OVER_ROWS}
    with database_of(options, "relay messages", SCAN_TIMEOUT_S) as (database, _):
        _change(database, messages_admin.Operation(messages_admin.hand_over), ("release", "released"), **params)


def _change(
    database: Database,
    operation: Operation,
    verbs: tuple[str, str],
    *,
    yes: bool,
    dry_run: bool,
    as_json: bool,
    advice: str = CHANGE_ROWS,
    **params: Any,
) -> None:
    """Apply `operation` to the messages that `params` select, and print the result.

    Unless `yes` is true, the messages are counted first and the user must confirm. `dry_run` changes nothing. `verbs`
    names the action in the output, such as `("cancel", "cancelled")`. `advice` is for the rows of adopted tables.

    Raises:
        RelayError: messages were named by id or dedupe_key, and not all of them were changed.
    """
    from relay.admin.messages import change, count, preview, written_by_now

    verb, past_verb = verbs
    filters = _required_filters(database, **params)
    tables = warn_of_table_rows(database, filters.sink, advice)
    if yes and not dry_run:
        # With --yes, skip the count: relays would send more of the messages while it runs.
        total = None
        filters = written_by_now(database, filters)
    else:
        total, filters = count(database, filters)
    missing_ids = _missing_ids(database, filters)
    if copies := _copies(database, filters):
        print_notice(f"{copies}: this applies to all of them; --sink or an id chooses one")
    if total and not dry_run:
        confirm(f"{verb.capitalize()} {counted(total, 'message')}?")
    if dry_run:
        results = preview(database, filters, operation)
        del results["changed"]
    else:
        results = _collect(change(database, filters, operation), past_verb, total)
    _report(results, total, verbs, SKIP_REASONS, tables, dry_run=dry_run, as_json=as_json)
    _check_named(filters, missing_ids, results, past_verb, dry_run=dry_run)


def _collect(batches: Iterable[Counter[ChangeResult]], past_verb: str, total: int | None) -> Counter[ChangeResult]:
    """Add up the results of a change, and show its progress. `total` is the number of messages that were counted."""
    results: Counter[ChangeResult] = Counter()
    with progress(past_verb, total) as advance:
        for batch in batches:
            results += batch
            advance(batch.total())
    # Counted messages that have no result were sent by a relay between the count and the change.
    results["too_late"] += max((total or 0) - results.total(), 0)
    return results


def _report(
    results: Counter[ChangeResult],
    total: int | None,
    verbs: tuple[str, str],
    reasons: Mapping[ChangeResult, str],
    source_tables: list[str],
    *,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Print how many messages were changed, and how many were skipped for each reason."""
    verb, past_verb = verbs
    matched = max(total or 0, results.total())
    if as_json:
        print_json(
            {
                "matched": matched,
                past_verb: results["changed"],
                **{reason: results[reason] for reason in reasons},
                "dry_run": dry_run,
                **({"source_tables": source_tables} if source_tables else {}),
            }
        )
        return
    if dry_run:
        click.echo(f"would {verb} {counted(matched - results.total(), 'message')}")
    else:
        click.echo(f"{past_verb} {counted(results['changed'], 'message')}")
    negation = "would not be" if dry_run else "not"
    for reason, explanation in reasons.items():
        if results[reason]:
            click.echo(f"{counted(results[reason], 'message')} {negation} {past_verb}: {explanation}")


def _check_named(
    filters: Filters, missing_ids: list[str], results: Counter[ChangeResult], past_verb: str, *, dry_run: bool
) -> None:
    """Raise `RelayError` if messages were named by id or dedupe_key, and not all of them were found and changed."""
    if missing_ids:
        raise RelayError(
            f"expected messages that wait, got others: {cut(', '.join(missing_ids), LONGEST_ERROR)}: "
            "too late (delivered "
            "or dead), never written, or left out by the filters"
        )
    has_named_messages = bool(filters.ids or filters.message_ids or filters.dedupe_key)
    if not dry_run and has_named_messages and results["changed"] < results.total():
        raise RelayError(f"not all of the named messages were {past_verb}")


def _required_filters(
    database: Database, *, everything: bool, states_of: tuple[str, ...] = (), **params: Any
) -> Filters:
    """Return the filters that `params` describe, restricted to `states_of` if that is not empty.

    Raises `UsageError` if there is neither a filter nor `everything` (`--all`).
    """
    from relay.admin.messages import Filters

    filters = _filters_from_options(database, **params)
    if filters == Filters() and not everything:
        raise UsageError(
            f"expected ids, a filter or --all, got none: {click.get_current_context().command_path} --help"
        )
    if not states_of:
        return filters
    requested_states = filters.states or states_of
    return replace(filters, states=[state for state in states_of if state in requested_states])


def _copies(database: Database, filters: Filters) -> str | None:
    """Describe the message_ids in `filters` that stand for several pending messages, if there are any."""
    from relay.admin.messages import listed

    return describe_copies(listed(database, filters), filters.message_ids) if filters.message_ids else None


def _missing_ids(database: Database, filters: Filters) -> list[str]:
    """Return the ids, message ids and dedupe_key in `filters` that select no pending message."""
    from relay.admin.messages import listed

    requested_ids = [*(filters.ids or ()), *(filters.message_ids or ()), *filter(None, [filters.dedupe_key])]
    matches = listed(database, filters) if requested_ids else ()
    existing_ids = {name for message in matches for name in (message.id, message.message_id, message.dedupe_key)}
    return [str(name) for name in requested_ids if name not in existing_ids]


def _row(message: LiveMessage) -> tuple[str, ...]:
    names = (str(message.id), message.sink, cut(message.kind, LONGEST_TEXT), cut(message.key or "", LONGEST_TEXT))
    times = (timestamp(message.created_at), timestamp(message.run_at) if message.run_at else "")
    return (*names, message.state, str(message.attempts), *times, cut(one_line(message.error or ""), LONGEST_ERROR))
