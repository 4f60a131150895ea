"""`relay apply`."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from relay.commands import Globals
from relay.commands.connection import database_of
from relay.commands.options import VariableOption, duration, reason
from relay.commands.output import confirm, print_json, print_notice, print_result
from relay.errors import ConfigError
from relay.runtime.terminal import counted

if TYPE_CHECKING:
    from relay.admin.apply import HistoryLoss, LeftBehind
    from relay.admin.apply_plan import Difference
    from relay.admin.schedules import ScheduleRow
    from relay.config.settings import Settings
    from relay.database.connection import Database


@click.command()
@reason()
@click.option("--dry-run", is_flag=True, help="Show the difference and change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask before removing anything or shortening a history.")
@click.option("--keep-history", is_flag=True, help="Do not shorten or remove a history that contains messages.")
@click.option(
    "--drain",
    type=duration,
    metavar="DURATION",
    # The Helm chart sets the variable, because older images ignore unknown variables but reject unknown options.
    envvar="OUTBOX_RELAY_APPLY_DRAIN",
    cls=VariableOption,
    help="Remove a sink's routes first, and wait this long for it to drain. A sink that is not empty is kept.",
)
@click.option(
    "--unless-replaced",
    is_flag=True,
    # The deployment recipes set the variable, because older releases would reject the option.
    envvar="OUTBOX_RELAY_APPLY_UNLESS_REPLACED",
    cls=VariableOption,
    help="Do nothing if this file was applied before and a newer configuration has replaced it. Use this in startup "
    "scripts, so that restarting a host does not undo a deployment. A file that was modified after the newer "
    "configuration was applied is not skipped.",
)
@click.option(
    "--setup",
    is_flag=True,
    envvar="OUTBOX_RELAY_APPLY_SETUP",
    cls=VariableOption,
    help="First install or upgrade the schema, and give adopted tables their grants, indexes and triggers.",
)
@click.option(
    "--drop-cutover",
    is_flag=True,
    envvar="OUTBOX_RELAY_APPLY_DROP_CUTOVER",
    cls=VariableOption,
    help="Accept a configuration that lacks the adoption of an unfinished cut-over at 100%.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def apply(
    options: Globals,
    *,
    dry_run: bool,
    yes: bool,
    keep_history: bool,
    drain: float | None,
    unless_replaced: bool,
    setup: bool,
    drop_cutover: bool,
    as_json: bool,
) -> None:
    """Write the configured sinks, routes and schedules into the database, then route the messages that had no route.

    Sinks, routes and schedules that are no longer configured are removed after you confirm. The command also asks
    before it shortens or removes a history, and shows how many messages would be deleted. Pending messages stay in
    their sink when their route changes. The command counts them, and prints the command that moves them.
    """
    from relay.admin import apply as apply_admin
    from relay.admin import restore, source_tables
    from relay.admin.apply_plan import difference
    from relay.commands.init.setup import set_up_tables, warn_of_missing_steps

    settings = _prepare(options, setup=setup, dry_run=dry_run)
    with database_of(options, "relay apply") as (database, _), _skipping_replaced(as_json, dry_run):
        changes = difference(database.query, settings)
        try:
            apply_admin.check_not_replaced(database.query, settings, changes)
        except apply_admin.FileReplaced as error:
            if unless_replaced:
                raise
            print_notice(f"Warning: {error}, so this is a rollback. In startup scripts, use --unless-replaced")
        if not drop_cutover:
            apply_admin.check_keeps_cutovers(database.query, settings)
        _check_expressions(database, settings)
        if settings.adopt and (dry_run or not setup):
            warn_of_missing_steps(options, database)
        _warn_of_connections(database, settings)
        _warn_of_missing_units(changes, settings)
        losses = apply_admin.history_losses(database, changes)
        kept_sinks = [loss.sink for loss in losses if keep_history and loss.kept != 0]
        if kept_sinks:
            changes = difference(database.query, settings, keep_history=kept_sinks)
        for loss in losses:
            print_notice(_kept_line(loss) if loss.sink in kept_sinks else _loss_line(loss))
        losses = [loss for loss in losses if loss.sink not in kept_sinks]
        if dry_run:
            left_behind = list(apply_admin.left_behind(database, changes))
            _show(changes, as_json, losses, left_behind, dry_run=True, repaired=restore.find_problems(database))
        draining_sinks = [old.name for old, new in changes.sinks if old and not new and drain is not None]
        initial_changes = (
            difference(database.query, settings, keep_history=kept_sinks + draining_sinks)
            if draining_sinks
            else changes
        )
        apply_admin.check_no_stranded_messages(database.query, initial_changes)
        if dry_run:
            return
        if not yes:
            _confirm_removals(changes, losses, database.connection().info.dbname)
        # Repair first, because a sequence that is behind after a restore would make the insert of the audit row fail.
        repaired = restore.repair(database, on_notice=print_notice)
        changes = apply_admin.apply(
            database,
            settings,
            on_notice=print_notice,
            may_remove=changes.removed,
            keep_history=kept_sinks + draining_sinks,
            unless_replaced=unless_replaced,
        )
        rerouted = sum(apply_admin.reroute(database))
        source_tables.note_triggers(database)
        setup_fields = set_up_tables(options, settings) if setup else {}
        if draining_sinks:
            drain_changes = apply_admin.remove_drained(
                database, settings, drain or 0, keep_history=keep_history, on_notice=print_notice
            )
            changes = replace(changes, sinks=changes.sinks + drain_changes.sinks)
        unrouted = apply_admin.unrouted(database)
        left_behind = list(apply_admin.left_behind(database, changes))
        _show(changes, as_json, losses, left_behind, repaired=repaired, rerouted=rerouted, unrouted=unrouted)
        if as_json:
            print_json({**(options.document or {}), **setup_fields})


def _prepare(options: Globals, *, setup: bool, dry_run: bool) -> Settings:
    """Return the configuration, after the steps that must precede applying it."""
    from relay.commands.init.container_script import set_up_if_new
    from relay.commands.init.setup import migrate_for_apply

    if not dry_run:
        set_up_if_new(options)
    # Django's checks and test databases run this command on machines that lack the variables of production.
    settings = options.settings(brokers=False, stored="OUTBOX_RELAY_DJANGO_TRIAL" not in os.environ)
    _warn_of_jobs(settings)
    if setup and not dry_run:
        migrate_for_apply(settings)
    return settings


def _warn_of_connections(database: Database, settings: Settings) -> None:
    from relay.admin.connections import crowding

    if (warning := crowding(database, settings)) is not None:
        print_notice(f"Warning: {warning}: lower database.pool_size, or run fewer relays")


def _warn_of_jobs(settings: Settings) -> None:
    from relay.python_jobs.interface import describe, examine_jobs

    for finding in examine_jobs(settings):
        print_notice(f"Warning: {describe(finding)}")
    for name, adoption in settings.adopt.items():
        if adoption.cutover is None and adoption.is_bridge:
            print_notice(f'Warning: relay run will send all waiting rows of "{name}", so no other producer must run')
        elif adoption.cutover is None:
            print_notice(
                f'Warning: relay run will move all due jobs of "{name}", with no rollback: [cutover.{name}] is missing'
            )


@contextmanager
def _skipping_replaced(as_json: bool, dry_run: bool) -> Iterator[None]:
    """End the block with a warning if the file was replaced. The command succeeds, so that the host's relay starts."""
    from relay.admin.apply import FileReplaced

    try:
        yield
    except FileReplaced as error:
        print_notice(f"Warning: {error}. To go back to it, run relay apply without --unless-replaced or its variable")
        empty_result = {"changes": [], "dry_run": dry_run, "repaired": [], "rerouted": 0, "unrouted": 0}
        print_result("nothing was changed", empty_result | {"replaced": True}, as_json=as_json)


def _check_expressions(database: Database, settings: Settings) -> None:
    """Raise `ConfigError` if an adoption's settings contain SQL expressions and do not match its table."""
    from relay.adopt.libraries import table_checks
    from relay.adopt.libraries.custom_table.options import TableOptions

    for name, adoption in settings.adopt.items():
        has_sql = isinstance(adoption.options, TableOptions) and adoption.options.expressions
        if has_sql and (problems := table_checks.wrong_keys(database, adoption)):
            raise ConfigError([f"adopt.{name}: {problem}" for problem in problems])


def _warn_of_missing_units(changes: Difference, settings: Settings) -> None:
    """Warn about each changed `history` that lacks a unit, such as `7`. Loading already warns about `"6M"`."""
    from sinks.quantities import ambiguity

    for old, new in changes.sinks:
        if new and new.history and new.history != (old and old.history):
            raw_value = settings.sources.at("sinks", new.name, "history")
            if not str(raw_value).endswith("M") and (ambiguity_text := ambiguity(raw_value, max_days=365)):
                print_notice(f"Warning: sinks.{new.name}.history: {ambiguity_text}")


def _confirm_removals(changes: Difference, losses: Sequence[HistoryLoss], dbname: str) -> None:
    """Ask for confirmation if something is removed. Shortening an empty history needs no confirmation."""
    shortened_histories = {(f"{loss.sink}: its history",) for loss in losses if loss.new_seconds}
    removed = sorted(changes.removed - shortened_histories)
    for names in removed:
        noun = "route " if len(names) == 2 else "" if names[0].startswith("schedule ") else "sink "
        print_notice(f"- {noun}{' → '.join(names)}")
    questions = ["remove these, which the file does not have"] if removed else []
    if any(loss.kept is None for loss in losses):
        questions.append("delete delivered messages from the history")
    elif messages := sum(loss.messages or 0 for loss in losses):
        questions.append(f"delete {counted(messages, 'delivered message')} from the history")
    elif any(loss.kept for loss in losses):
        questions.append("delete delivered messages earlier from now on")
    if questions:
        question = ", and ".join(questions)
        # Name the database, because a forgotten environment variable may have selected the wrong one.
        confirm(f'{question[0].upper()}{question[1:]}? The database is "{dbname}".')


def _loss_line(loss: HistoryLoss) -> str:
    from sinks.quantities import format_duration

    old = format_duration(loss.old_seconds)
    if loss.new_seconds:
        change = f'the history of sink "{loss.sink}" shrinks from {old} to {format_duration(loss.new_seconds)}'
    elif loss.sink_removed:
        change = (
            f'sink "{loss.sink}" is removed with its history of {old}, which a sink with a new name does not inherit'
        )
    else:
        change = f'the history of sink "{loss.sink}" ({old}) ends'
    if loss.kept is None or loss.messages is None:
        return f"Warning: {change}; it has too many messages to count within the time limit"
    if not loss.kept:
        return f"Warning: {change}; it is empty"
    rest = f", and the other {loss.kept - loss.messages:,} earlier than before" if loss.kept > loss.messages else ""
    return f"Warning: {change}: relays will delete {counted(loss.messages, 'delivered message')}{rest}"


def _kept_line(loss: HistoryLoss) -> str:
    from sinks.quantities import format_duration

    verb = "stays, without routes, and keeps" if loss.sink_removed else "keeps"
    return f'Warning: sink "{loss.sink}" {verb} its history of {format_duration(loss.old_seconds)}: --keep-history'


def _left_behind_text(left_behind: LeftBehind) -> str:
    if left_behind.messages is None:
        return f"left in sink {left_behind.sink}: too many messages to count in time; see relay messages move --help"
    counts = [counted(left_behind.messages, "pending message")] if left_behind.messages else []
    if left_behind.scheduled:
        counts[0] += f" ({left_behind.scheduled:,} scheduled)"
    counts += [counted(left_behind.dead, "dead message")] if left_behind.dead else []
    remedy = f"; to move the pending ones:\n  {left_behind.command}" if left_behind.command else ""
    return f"left in sink {left_behind.sink}: {' and '.join(counts)} of kind {left_behind.kind}{remedy}"


def _show(
    changes: Difference,
    as_json: bool,
    losses: Sequence[HistoryLoss],
    left_behind: Sequence[LeftBehind],
    *,
    repaired: Sequence[str],
    dry_run: bool = False,
    rerouted: int = 0,
    unrouted: int = 0,
) -> None:
    if as_json:
        lines = [{"change": _sign(old, new), **_json_fields(new or old)} for old, new in changes]
        lines += [{"change": _sign(*change), **_schedule_fields(*change)} for change in changes.schedules]
        counts = {"rerouted": rerouted, "unrouted": unrouted}
        history = {"history_losses": [loss._asdict() for loss in losses]} if losses else {}
        left_behind_field = {"left_behind": [group._asdict() for group in left_behind]} if left_behind else {}
        print_json(
            {"changes": lines, "dry_run": dry_run, "repaired": repaired, **counts, **history, **left_behind_field}
        )
        return
    for old, new in changes:
        old_text = f"{_fields_text(old)} → " if old and new else ""
        row: Any = new or old
        title = f"route {row.kind} → {row.sink}" if "kind" in row._fields else f"sink {row.name}"
        click.echo(f"{_sign(old, new)} {title}: {old_text}{_fields_text(row)}")
    for change in changes.schedules:
        fields = _schedule_fields(*change)
        title = f"{_sign(*change)} schedule {fields.pop('name')}"
        click.echo(f"{title}: {', '.join(f'{name} {json.dumps(value)}' for name, value in fields.items())}")
    for switch in changes.switches:
        click.echo(
            f"hand-over of {counted(len(switch.buckets), 'bucket')}: new messages in {switch.new_sink} "
            f"wait for the earlier ones in {switch.old_sink}"
        )
    for group in left_behind:
        click.echo(_left_behind_text(group))
    for problem in repaired:
        click.echo(f"{'to repair' if dry_run else 'repaired'}: {problem}")
    if not changes and not repaired:
        click.echo("no difference")
    elif dry_run:
        click.echo("nothing was changed")
    for old, new in changes.sinks:
        if not dry_run and old and new and bool(old.shards) != bool(new.shards):
            print_notice(
                f'the order of sink "{new.name}" {"begins" if new.shards else "ends"}: relays with the same order in '
                "their configuration switch within seconds, others stop serving it"
            )
    if rerouted:
        click.echo(f"routed {counted(rerouted, 'message')} that had no route until now")
    if unrouted:
        click.echo(f"{counted(unrouted, 'message')} without a route: no pattern matches, or the dedupe_key is in use")


def _sign(old: object, new: object) -> str:
    return "~" if old and new else "+" if new else "-"


def _json_fields(row: Any) -> dict[str, Any]:
    """Return the fields of a `SinkRow` or `RouteRow` for output, named mostly as in the configuration file."""
    if "kind" in row._fields:
        return {"kind": row.kind, "sink": row.sink, "share": [row.lo, row.hi], "shadow": row.shadow}
    order = {"order": "key", "shards": row.shards, "strict": row.strict} if row.shards else {"order": "none"}
    schedule = "relay" if row.hand_over is None else "broker"
    consumers = {"awaits_consumers": True} if row.awaits_consumers else {}
    history = {"history_seconds": row.history} if row.history else {}
    fairness = {"fair_by": row.fair_by} if row.fair_by else {}
    return {
        "sink": row.name,
        **order,
        **consumers,
        **history,
        **fairness,
        "max_attempts": row.max_attempts,
        "schedule": schedule,
    }


def _schedule_fields(old: ScheduleRow | None, new: ScheduleRow | None) -> dict[str, Any]:
    """Return a schedule's fields for output. The message may contain secrets, so its changed fields are only named."""
    row: Any = new or old
    fields = {name: getattr(row, name) for name in ("name", "cron", "timezone", "kind")}
    if old and new:
        changed = [
            name for name, old_value, new_value in zip(row._fields, old, new, strict=True) if old_value != new_value
        ]
        fields["changed"] = [name.removeprefix("ordering_") for name in changed]
    return fields


def _fields_text(row: Any) -> str:
    """Format a row's fields as text. The field `schedule` is omitted if it has its default value."""
    fields = {
        name: json.dumps(value) for name, value in _json_fields(row).items() if (name, value) != ("schedule", "relay")
    }
    if "share" in fields and (row.lo, row.hi) == (0, 100):
        fields["share"] = "100%"
    return ", ".join(f"{name} {text}" for name, text in fields.items() if name not in ("kind", "sink", "shadow"))
