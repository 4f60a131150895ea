"""`relay dead list`, `show`, `requeue` (or `retry`) and `discard`."""

from __future__ import annotations

import time
from dataclasses import replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from relay.admin import jids
from relay.commands import Globals
from relay.commands.connection import SCAN_TIMEOUT_S, applied_sinks, database_of, warn_if_unknown_sink
from relay.commands.message_ids import describe_copies, parse_identifier, split
from relay.commands.options import (
    change_options,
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
from relay.errors import RelayError, UsageError
from relay.runtime.terminal import counted, cut, one_line, progress, shown, shown_key, timestamp

if TYPE_CHECKING:
    from relay.admin.dead import DeadMessage, Filters, RequeuedMessage
    from relay.admin.requeue_outcome import RequeueOutcome
    from relay.database.connection import Database

TITLES = ("ID", "SINK", "KIND", "KEY", "ATTEMPTS", "DIED AT", "ERROR")


POLL_INTERVAL_S = 0.5
"""Seconds between checks of `requeue --wait`."""
MAX_LISTED = 20
"""The maximum number of ids or keys that an error or a summary lists."""

DUPLICATE = "stayed dead: a pending message has the same dedupe_key, or an open transaction writes one"
WOULD_STAY = "would stay dead: a pending message, or another of these, has the same dedupe_key"
LOCKED = "stayed dead: locked by another transaction, such as another requeue or a discard"
GONE = "had been requeued or discarded by somebody else meanwhile"


filter_options = stacked(
    click.argument("ids", nargs=-1, type=parse_identifier, metavar="[ID|MESSAGE_ID|JID]..."),
    single_option("--sink", metavar="NAME", help="Only messages of this sink."),
    single_option("--kind", metavar="PATTERN", help="Only kinds that match; * and ? are wildcards."),
    single_option("--error", metavar="TEXT", help="Only messages whose error contains this text."),
    single_option("--since", type=moment, metavar="TIME", help="Died since: 2h (ago), or 2026-01-31T12:00:00Z."),
    single_option("--until", type=moment, metavar="TIME", help="Died before; same formats as --since."),
    click.option("--expired/--not-expired", default=None, help="Only expired messages, or only the others."),
    click.option("--all", "everything", is_flag=True, help="All dead messages."),
)


def _filters_from_options(
    database: Database, *, since: timedelta | datetime | None, until: timedelta | datetime | None, **params: Any
) -> Filters:
    from relay.admin.dead import Filters, resolve_time

    ids, message_ids = split(params.pop("ids"))
    since_time = resolve_time(database, since)
    until_time = resolve_time(database, until)
    return Filters(
        ids,
        message_ids=jids.to_message_ids(database, message_ids, "dead"),
        since=since_time,
        until=until_time,
        **params,
    )


class GroupWithAliases(click.Group):
    """A group whose commands may have aliases. The help and the audit log use each command's primary name."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        _, command, rest = super().resolve_command(ctx, args)
        return command.name if command else None, command, rest


@click.group(cls=GroupWithAliases)
def dead() -> None:
    """List, show, requeue or discard dead messages."""


@dead.command("list")
@filter_options
@paging_options
@click.pass_obj
def list_(options: Globals, /, limit: int | None, after: int, as_json: bool, everything: bool, **params: Any) -> None:
    """List dead messages in the order of their ids."""
    from relay.admin import dead

    limit = page_limit(limit, everything=everything, as_json=as_json)
    with database_of(options, "relay dead list", SCAN_TIMEOUT_S) as (database, _):
        filters = _filters_from_options(database, **params)
        messages = (message for page in dead.pages(database, filters, after=after) for message in page)
        explanation = "" if filters == dead.Filters() and not after else " match"
        if filters.sink is not None and filters.sink not in applied_sinks(database):
            explanation = f": no sink is called {shown(filters.sink)}"
        print_page(messages, limit, TITLES, _table_row, as_json=as_json, if_empty=f"no dead messages{explanation}")


@dead.command()
@click.argument("id", type=parse_identifier, metavar="ID|MESSAGE_ID|JID")
@single_option("--sink", metavar="NAME", help="The sink, if the message is dead in several.")
@show_options
@click.pass_obj
def show(options: Globals, id: int | UUID, sink: str | None, payload: bool, as_json: bool) -> None:
    """Show a dead message: its sink, its headers and every error."""
    from relay.admin.dead import Filters, find, named

    ids, message_ids = split([id])
    with database_of(options, "relay dead show", SCAN_TIMEOUT_S) as (database, _):
        message_ids = jids.to_message_ids(database, message_ids, "dead")
        matches = named(database, Filters(ids, sink, message_ids=message_ids))
        if copies := describe_copies(matches, message_ids or ()):
            raise UsageError(f"{copies}: choose one by its id, or with --sink")
        record = find(database, matches[0].id, payload=payload) if matches else None
    if record is None:
        if ids:
            name = "id"
        elif isinstance(id, jids.Jid):
            name = "jid"
        else:
            name = "message_id"
        condition = f"has the {name} {id}"
        if sink is not None:
            condition = f"of sink {sink} {condition}"
        raise RelayError(f"no dead message {condition}: it was requeued or discarded, or never was one")
    message, details = record
    absent_fields = {name for name in ("payload", "body") if getattr(details, name) is None}
    fields = {
        name: value for name, value in (message._asdict() | details._asdict()).items() if name not in absent_fields
    }
    if as_json:
        print_json(jsonable(fields))
    else:
        print_fields(jsonable(fields))


def _table_row(message: DeadMessage) -> tuple[str, ...]:
    error = cut(one_line(message.error), LONGEST_ERROR)
    kind = cut(message.kind, LONGEST_TEXT)
    key = cut(message.key or "", LONGEST_TEXT)
    return (str(message.id), message.sink, kind, key, str(message.attempts), timestamp(message.died_at), error)


@dead.command()
@filter_options
@click.option("--again", is_flag=True, help="Use new message ids, even if the broker then gets a second copy.")
@click.option("--wait", is_flag=True, help="Wait until the messages are delivered or dead again; print the counts.")
@change_options
@click.pass_obj
def requeue(
    options: Globals, /, yes: bool, dry_run: bool, as_json: bool, again: bool, wait: bool, **params: Any
) -> None:
    """Put dead messages back into the outbox (requeue, or retry).

    The messages keep their id (and therefore their position in the order), their message_id and their errors. Their
    attempt counts are reset to zero. A message stays dead if a waiting message of its kind has its dedupe_key.

    Expired messages are sent only if you select them with --expired, or by id.

    A message may have reached the broker although its last attempt did not finish. If the broker can confirm that, the
    message is not sent again. With --again it gets a new message_id and is sent in any case.

    The counts of --wait are exact if the sink keeps a history. Otherwise, a message also counts as delivered if it was
    deleted with SQL, or if an application cancelled it while a relay served the sink.
    """
    from relay.admin.dead import count_duplicates, pages, requeue, resolve_time
    from relay.admin.requeue_outcome import requeue_outcome

    with database_of(options, "relay dead requeue", SCAN_TIMEOUT_S) as (database, _):
        filters, matched, missing_ids = _select_messages(database, "requeue", is_confirmed=yes or dry_run, **params)
        requeued = duplicates = locked = 0
        watched_messages: list[RequeuedMessage] = []
        outcome = None
        if dry_run:
            duplicates = count_duplicates(database, filters)
        else:
            started_at = str(resolve_time(database, timedelta()))
            with progress("requeued", matched) as advance:
                for page in pages(database, filters):
                    ids = [message.id for message in page]
                    batch = requeue(database, ids, again=again, keep_expiry=filters.expired is False)
                    requeued += len(batch.ids)
                    duplicates += batch.duplicates
                    locked += batch.locked
                    if wait:
                        watched_messages += batch.messages
                    advance(len(page))
            if wait:
                sinks = options.usable().sinks
                _wait(database, watched_messages)
                outcome = requeue_outcome(database, watched_messages, started_at, sinks)
                if outcome.delivered and not again:
                    _warn_of_unconfigured({message.sink for message in watched_messages} - sinks.keys())
    gone = 0 if dry_run else max(matched - requeued - duplicates - locked, 0)
    if as_json:
        document = {"matched": matched, "requeued": requeued, "skipped": duplicates + locked, "dry_run": dry_run}
        details = {"locked": locked, "gone": gone}
        print_json(document | _not_zero(details) | (_outcome_fields(outcome) if outcome else {}))
    else:
        verb = "would requeue" if dry_run else "requeued"
        number = matched - duplicates if dry_run else requeued
        click.echo(f"{verb} {counted(number, 'message')}")
        duplicate_text = WOULD_STAY if dry_run else DUPLICATE
        for number, explanation in ((duplicates, duplicate_text), (locked, LOCKED), (gone, GONE)):
            if number:
                click.echo(f"{counted(number, 'message')} {explanation}")
        if outcome:
            _print_outcome(outcome)
    _check_all_found(missing_ids)


dead.add_command(requeue, "retry")


def _warn_of_unconfigured(sinks: set[str]) -> None:
    """Warn that `--wait` cannot count `maybe_dropped` for these sinks, because they are not configured here."""
    for sink in sorted(sinks):
        print_notice(
            f'Warning: sink "{shown(sink)}" has no valid configuration here, so "delivered" may include messages that '
            "its broker dropped as duplicates of their message_id"
        )


def _not_zero(counts: dict[str, int]) -> dict[str, int]:
    return {name: number for name, number in counts.items() if number}


def _outcome_fields(outcome: RequeueOutcome) -> dict[str, int]:
    """Return the JSON fields of `--wait`. The count of an unusual outcome is omitted if it is 0."""
    usual_counts = {"delivered": outcome.delivered, "arrived_before": outcome.arrived_before, "dead": outcome.dead}
    return usual_counts | _not_zero(outcome._asdict())


def _print_outcome(outcome: RequeueOutcome) -> None:
    counts = {
        "accepted by the broker" if outcome.maybe_dropped else "delivered": outcome.delivered,
        "had arrived before, not sent again": outcome.arrived_before,
        "dead again": outcome.dead,
    }
    unusual_counts = {
        "cancelled or discarded meanwhile": outcome.removed,
        "either sent or cancelled (only a history could tell)": outcome.unknown,
        "requeued again meanwhile": outcome.pending,
    }
    click.echo("; ".join(f"{label}: {number:,}" for label, number in (counts | _not_zero(unusual_counts)).items()))
    if outcome.maybe_dropped:
        click.echo(
            f"the broker may have dropped {counted(outcome.maybe_dropped, 'message')}: it silently drops a duplicate "
            "of a message_id that it received recently; requeue with --again avoids that"
        )


@dead.command()
@filter_options
@change_options
@click.pass_obj
def discard(options: Globals, /, yes: bool, dry_run: bool, as_json: bool, **params: Any) -> None:
    """Delete dead messages permanently.

    If a deleted message was blocking a key, the key stays blocked until you run "relay keys release". If a MESSAGE_ID
    is dead in several sinks, choose one with --sink, or pass --all to delete every copy.
    """
    from relay.admin.dead import discard, pages

    with database_of(options, "relay dead discard", SCAN_TIMEOUT_S) as (database, _):
        filters, matched, missing_ids = _select_messages(database, "discard", is_confirmed=yes or dry_run, **params)
        discarded = 0
        blocked = list[tuple[str, str]]()
        if not dry_run:
            with progress("discarded", matched) as advance:
                for page in pages(database, filters):
                    batch = discard(database, [message.id for message in page])
                    discarded += len(batch.ids)
                    blocked += batch.blocked
                    advance(len(page))
    blocked = list(dict.fromkeys(blocked))
    if as_json:
        keys = [{"sink": sink, "key": key} for sink, key in blocked]
        print_json({"matched": matched, "discarded": discarded, "dry_run": dry_run, "blocked_keys": keys})
    else:
        verb = "would discard" if dry_run else "discarded"
        number = matched if dry_run else discarded
        click.echo(f"{verb} {counted(number, 'message')}")
        if not dry_run and matched > discarded:
            click.echo(f"{counted(matched - discarded, 'message')} {GONE}")
        _print_blocked(blocked)
    _check_all_found(missing_ids)


def _select_messages(
    database: Database, verb: str, *, is_confirmed: bool, everything: bool, **params: Any
) -> tuple[Filters, int, list[int | UUID]]:
    """Return the filters that `params` describe, the number of matches, and the requested ids that match nothing.

    Unless `is_confirmed`, the user must confirm `verb` for the matches. Raises `UsageError` if `everything` (`--all`)
    is false, and there is no filter or a discard names a message_id that has several copies.
    """
    from relay.admin.dead import Filters, count, named, resolve_time

    filters = _filters_from_options(database, **params)
    if filters == Filters() and not everything:
        raise UsageError(f"expected ids, a filter or --all, got none: relay dead {verb} --help")
    warn_if_unknown_sink(database, filters.sink)
    if verb == "requeue" and filters != filters.for_requeue():
        if expired_count := count(database, replace(filters, expired=True)):
            print_notice(f"left out {counted(expired_count, 'expired message')}; to send those late, use --expired")
        filters = filters.for_requeue()
    if not is_confirmed and filters.until is None:
        # The answer covers only the messages that were counted, not those that die while the question is open.
        filters = replace(filters, until=resolve_time(database, timedelta()))
    named_messages = named(database, filters)
    if copies := describe_copies(named_messages, filters.message_ids or ()):
        if verb == "discard" and not everything:
            raise UsageError(f"{copies}: choose by id or with --sink, or pass --all for every copy")
        print_notice(f"{copies}: this applies to all of them; --sink or an id chooses one")
    existing_ids = {name for message in named_messages for name in (message.id, message.message_id)}
    requested_ids: list[int | UUID] = [*sorted(filters.ids or ()), *(filters.message_ids or ())]
    matched = count(database, filters)
    missing_ids = [name for name in dict.fromkeys(requested_ids) if name not in existing_ids]
    if matched and not is_confirmed:
        confirm(f"{verb.capitalize()} {counted(matched, 'dead message')}?")
    return filters, matched, missing_ids


def _check_all_found(missing_ids: list[int | UUID]) -> None:
    if missing_ids:
        ids_text = ", ".join(map(str, missing_ids[:MAX_LISTED]))
        more = f" and {len(missing_ids) - MAX_LISTED:,} more" if len(missing_ids) > MAX_LISTED else ""
        raise RelayError(
            f"expected ids of dead messages, got others: {ids_text}{more}: requeued or discarded by now, never dead, "
            "or "
            "left out by the filters"
        )


def _print_blocked(blocked: list[tuple[str, str]]) -> None:
    for sink, key in blocked[:MAX_LISTED]:
        click.echo(f'key "{shown_key(key)}" of sink {sink} is still blocked: relay keys release --sink {sink} KEY')
    if len(blocked) > MAX_LISTED:
        click.echo(f"and {counted(len(blocked) - MAX_LISTED, 'key')} more: relay keys blocked")


def _wait(database: Database, messages: list[RequeuedMessage]) -> None:
    """Wait until the messages have left the outbox, and say what keeps their sinks from delivering."""
    from relay.admin.dead import still_pending, unserved

    waiting_ids = [message.id for message in messages]
    sinks = sorted({message.sink for message in messages})
    reported = set[tuple[str, str]]()
    with progress("left the queue", len(waiting_ids)) as advance:
        while waiting_ids:
            pending_ids = still_pending(database, waiting_ids, sinks)
            advance(len(waiting_ids) - len(pending_ids))
            waiting_ids = pending_ids
            if waiting_ids:
                for sink, obstacle in set(unserved(database, sinks)) - reported:
                    reported.add((sink, obstacle))
                    click.echo(f'waiting, but sink "{shown(sink)}" {obstacle}', err=True)
                time.sleep(POLL_INTERVAL_S)
