"""`relay erase`."""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from relay.commands import Globals
from relay.commands.connection import SCAN_TIMEOUT_S, applied_sinks, database_of, warn_if_unknown_sink
from relay.commands.message_ids import parse_identifier, split
from relay.commands.options import REASON, ExactText, change_options, content_options, duration
from relay.commands.output import confirm, print_json, print_notice
from relay.errors import RelayError, UsageError
from relay.runtime.terminal import counted, progress, shown

if TYPE_CHECKING:
    from relay.admin.erase import Erasure
    from relay.admin.erase_search import Place, Selection
    from relay.adopt.inventory.unmoved import Unmoved

MAX_LISTED = 20
"""The maximum number of row ids that a warning lists."""
RECORDS = {
    "relay.actions": "actions of the dashboard that have the value: {:,}",
    "relay.holds": "holds that keep the value until you end them: {:,}: relay holds",
    "relay.replays": "replays that have the value: {:,}",
}


@click.command()
@click.argument("named", nargs=-1, type=parse_identifier, metavar="[MESSAGE]...")
@click.option("--message-id", "more", multiple=True, type=parse_identifier, metavar="UUID", help="The same as MESSAGE.")
@content_options
@click.option(
    "--wait", type=duration, default="1m", show_default=True, help="Longest wait for a claim or a reserved job."
)
@change_options
@click.pass_obj
def erase(
    options: Globals,
    *,
    named: tuple[int | UUID, ...],
    more: tuple[int | UUID, ...],
    sink: str | None,
    kind: str | None,
    key: str | None,
    header: tuple[str, Any] | None,
    wait: float,
    yes: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Permanently delete messages, whether they are pending, dead or in a history.

    Select messages by MESSAGE (a message_id, a jid, or the id of one copy), --key or --header. All conditions must
    match. The copies in all sinks are erased, unless you pass --sink. Source tables, brokers and backups are not
    affected. The exit code is 1 while a matching row waits in a source table.
    """
    from relay.admin import audit, erase_search
    from relay.admin import erase as erase_admin
    from relay.admin.messages import header_values
    from relay.admin.source_tables import tables_with_copies
    from relay.admin.stored_payloads import StoredPayloads, open_storages
    from relay.adopt.inventory.unmoved import Unmoved, find_unmoved

    ids, message_ids = split([*named, *more])
    if not (ids or message_ids) and key is None and header is None:
        raise UsageError("expected a message_id, --key or --header, got none: --sink and --kind only narrow these")
    context = click.get_current_context()
    reason = context.meta.get(REASON)
    _refuse_values_in_reason(reason, {"--key": key, "--header": str(header[1]) if header else None})
    name, values = (header[0], header_values(header[1])) if header else (None, None)
    if header and values and isinstance(header[1], ExactText):
        values = values[:1]
    criteria = erase_search.Selection(message_ids, key, name, values, sink, kind)
    with (
        database_of(options, "relay erase", SCAN_TIMEOUT_S) as (database, settings),
        open_storages(settings, sink) as storages,
    ):
        warn_if_unknown_sink(database, sink)
        if tables := tables_with_copies(database, settings.sources):
            print_notice(f"Warning: nothing is erased from these source tables: {shown(', '.join(tables))}")
        # A row that has not moved has no id in the outbox.
        names_only_ids = bool(ids) and not message_ids
        wait_s = 0.0 if dry_run else wait
        unmoved = Unmoved() if names_only_ids else find_unmoved(database, settings.sources, criteria, wait=wait_s)
        _warn_of_unmoved(unmoved)
        selection = erase_search.select(database, criteria, ids, progress)
        payloads = StoredPayloads(storages, database, selection) if storages else None
        unconfigured_sinks = [
            sink_name
            for sink_name in applied_sinks(database)
            if sink_name not in settings.sink_names and sink in (None, sink_name)
        ]
        result = erase_admin.Erasure(payloads=payloads)
        if dry_run or not yes:
            groups = erase_search.find(database, selection, progress)
            for group in groups:
                result.erased[group.sink, group.place] += group.messages
            if payloads is not None:
                payloads.note(groups)
                payloads.search()
        may_have_payloads = payloads is not None and bool(payloads.found or payloads.errors)
        if (result.erased or may_have_payloads) and not dry_run:
            for line in _lines(result.erased):
                print_notice(line)
            objects = f" and {counted(len(payloads.found), 'stored payload')}" if payloads else ""
            confirm(f"Erase {counted(result.erased.total(), 'message')}{objects}? This cannot be undone.")
        elif not (dry_run or yes) and erase_search.stuck_keys(database, selection):
            confirm("The key has no messages, but is stuck or blocked. Erase that record?")
        if not dry_run:
            with audit.acting(context.command_path, _audit_filter(selection), reason):
                result = erase_admin.erase(database, selection, wait=wait, on_progress=progress, payloads=payloads)
        mentions = erase_search.mentions(database, selection)
        statistics = erase_search.old_statistics(database)
    _warn_of_copies(unconfigured_sinks, statistics)
    _show(result, mentions, tables, unmoved, dry_run=dry_run, as_json=as_json)
    _check_complete(result, has_unmoved=bool(unmoved) and not dry_run)


def _audit_filter(selection: Selection) -> dict[str, Any]:
    """Return the conditions for the audit log, which must not get the erased values."""
    options = {
        "message_ids": selection.message_ids,
        "key": None if selection.key is None else "(hidden)",
        "header": None if selection.header is None else f"{selection.header}=(hidden)",
        "sink": selection.sink,
        "kind": selection.kind,
    }
    return {option: value for option, value in options.items() if value is not None}


def _warn_of_copies(unconfigured_sinks: list[str], statistics: list[str]) -> None:
    if unconfigured_sinks:
        print_notice(
            f"Warning: these sinks are not configured here, so any payloads in S3 stay: {', '.join(unconfigured_sinks)}"
        )
    if statistics:
        print_notice(
            f"Warning: pg_stats still has content of {', '.join(statistics)} from before an upgrade: "
            "relay docs guides/erase.md#statistics-from-before-an-upgrade"
        )


def _warn_of_unmoved(unmoved: Unmoved) -> None:
    for table, ids in unmoved.rows.items():
        listed = ", ".join(ids[:MAX_LISTED])
        print_notice(
            f"Warning: {shown(table)} has {counted(len(ids), 'matching row')} waiting to be sent; delete them there. "
            f"The first ids: {shown(listed)}"
        )
    for table, reason in unmoved.unsearched.items():
        print_notice(f"Warning: the waiting rows of {shown(table)} were not searched: {shown(reason)}")
    if unmoved.reserved:
        print_notice(
            f"Warning: cut-overs hold {counted(unmoved.reserved, 'job')} that cannot be searched; run a relay with "
            "their adoption, or: relay cutover recover"
        )


def _check_complete(result: Erasure, *, has_unmoved: bool) -> None:
    """Warn of each obstacle, and raise `RelayError` if a message or a stored payload may remain."""
    payloads = result.payloads
    errors = [f"the storage of sink {name}: {error}" for name, error in payloads.errors.items()] if payloads else []
    for error in errors:
        print_notice(f"Warning: {shown(error)}")
    if payloads and payloads.shared:
        print_notice(
            f"Warning: {counted(len(payloads.shared), 'stored payload')} may belong to another message with the same "
            "message_id: read them, and delete the right ones yourself"
        )
    if payloads and payloads.left:
        advice = "; run this again, and then with any message_ids above" if payloads.left - payloads.shared else ""
        raise RelayError(f"stored payloads may remain: {len(payloads.left):,}{advice}")
    if result.remaining:
        raise RelayError(
            f"not erased, because a relay has claimed them or a transaction has locked them: {result.remaining:,}; "
            "run this again when that has ended (only a running relay can release the claims of a crashed relay)"
        )
    if has_unmoved:
        raise RelayError("rows outside the outbox may still be sent; follow the warnings above, and run this again")


def _refuse_values_in_reason(reason: str | None, values: dict[str, str | None]) -> None:
    """Raise `UsageError` if `reason` contains a value to be erased, because the audit log keeps the reason."""
    for option, value in values.items():
        if reason and value and re.search(rf"(?<!\w){re.escape(value)}(?!\w)", reason, re.IGNORECASE):
            raise UsageError(f"expected a --reason without the value of {option}: the audit log would keep it")


def _lines(counts: Counter[tuple[str, Place]]) -> list[str]:
    return [
        f"sink {shown(sink)}: {counts[sink, 'pending']:,} pending, {counts[sink, 'dead']:,} dead, "
        f"{counts[sink, 'history']:,} in the history"
        for sink in sorted({sink for sink, _ in counts})
    ]


def _show(
    result: Erasure, mentions: dict[str, int], tables: list[str], unmoved: Unmoved, *, dry_run: bool, as_json: bool
) -> None:
    from relay.admin.erase_search import PLACES

    counts = result.erased
    remaining_urls = sorted(result.payloads.left) if result.payloads else []
    objects = len(result.payloads.found - {*remaining_urls}) if result.payloads else 0
    unlabelled = len(result.payloads.unlabelled - result.payloads.found) if result.payloads else 0
    if as_json:
        sinks = {sink: {location: counts[sink, location] for location in PLACES} for sink, _ in sorted(counts)}
        print_json(
            {
                "dry_run": dry_run,
                "matched": counts.total() + result.remaining,
                "erased": 0 if dry_run else counts.total(),
                **{location: sum(sink_counts[location] for sink_counts in sinks.values()) for location in PLACES},
                "sinks": sinks,
                "remaining": result.remaining,
                "claimed": len(result.claimed),
                "keys_blocked": len(result.blocked),
                "keys_unblocked": len(result.unblocked),
                "mentions": mentions,
                "source_tables": tables,
                "waiting_rows": unmoved.rows,
                "unsearched_tables": list(unmoved.unsearched),
                "reserved_jobs": unmoved.reserved,
                "objects": objects,
                "objects_left": remaining_urls,
                "objects_unlabelled": unlabelled,
            }
        )
        return
    for line in _lines(counts):
        click.echo(line)
    total = counted(counts.total(), "message")
    click.echo(f"would erase {total}; nothing was changed" if dry_run else f"erased {total}")
    for url in remaining_urls:
        click.echo(f"not deleted: {shown(url)}")
    remarks = {
        f"stored payloads that {'would be' if dry_run else 'were'} deleted: {{:,}}": objects,
        "stored payloads that lack a full label, and are found only by message_id: {:,}": unlabelled,
        "messages that a relay was sending meanwhile, so the broker may have them: {:,}": len(result.claimed),
        "keys that stay blocked, because they have other messages: {:,}: relay keys blocked": len(result.blocked),
        "keys that are no longer blocked, because none of their messages is left: {:,}": len(result.unblocked),
        **{RECORDS[table]: count for table, count in mentions.items()},
    }
    for text, number in remarks.items():
        if number:
            click.echo(text.format(number))
