"""Prints the changes of `relay apply`, as text or as JSON."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from relay.commands.output import print_json, print_notice
from relay.runtime.terminal import counted

if TYPE_CHECKING:
    from relay.admin.apply import HistoryLoss, LeftBehind
    from relay.admin.apply_plan import Difference
    from relay.admin.ownership import AdoptionRow
    from relay.admin.schedules import ScheduleRow


def loss_line(loss: HistoryLoss) -> str:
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


def kept_line(loss: HistoryLoss) -> str:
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


def show(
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
        lines += [{"change": _sign(*change), **_adoption_fields(*change)} for change in changes.adoptions]
        counts = {"rerouted": rerouted, "unrouted": unrouted}
        history = {"history_losses": [loss._asdict() for loss in losses]} if losses else {}
        left_behind_field = {"left_behind": [group._asdict() for group in left_behind]} if left_behind else {}
        print_json(
            {"changes": lines, "dry_run": dry_run, "repaired": repaired, **counts, **history, **left_behind_field}
        )
        return
    _print_changes(changes)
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
                f'the order of sink "{new.name}" {"begins" if new.shards else "ends"}: relays switch within seconds, '
                "unless their configuration states the other order"
            )
    if rerouted:
        click.echo(f"routed {counted(rerouted, 'message')} that had no route until now")
    if unrouted:
        click.echo(f"{counted(unrouted, 'message')} without a route: no pattern matches, or the dedupe_key is in use")


def _print_changes(changes: Difference) -> None:
    for old, new in changes:
        old_text = f"{_fields_text(old)} → " if old and new else ""
        row: Any = new or old
        title = f"route {row.kind} → {row.sink}" if "kind" in row._fields else f"sink {row.name}"
        click.echo(f"{_sign(old, new)} {title}: {old_text}{_fields_text(row)}")
    for change in changes.schedules:
        fields = _schedule_fields(*change)
        title = f"{_sign(*change)} schedule {fields.pop('name')}"
        click.echo(f"{title}: {', '.join(f'{name} {json.dumps(value)}' for name, value in fields.items())}")
    for adoption_change in changes.adoptions:
        fields = _adoption_fields(*adoption_change)
        click.echo(f"{_sign(*adoption_change)} adoption {fields['adoption']}: service {json.dumps(fields['service'])}")
    for switch in changes.switches:
        click.echo(
            f"hand-over of {counted(len(switch.buckets), 'bucket')}: new messages in {switch.new_sink} "
            f"wait for the earlier ones in {switch.old_sink}"
        )


def _sign(old: object, new: object) -> str:
    if old and new:
        return "~"
    return "+" if new else "-"


def _json_fields(row: Any) -> dict[str, Any]:
    """Return the fields of a `SinkRow` or `RouteRow` for output, named mostly as in the configuration file."""
    if "kind" in row._fields:
        return {"kind": row.kind, "sink": row.sink, "share": [row.lo, row.hi]}
    order = {"order": "key", "shards": row.shards, "strict": row.strict} if row.shards else {"order": "none"}
    schedule = "relay" if row.hand_over is None else "broker"
    consumers = {"awaits_consumers": True} if row.awaits_consumers else {}
    history = {"history_seconds": row.history} if row.history else {}
    fairness = {"fair_by": row.fair_by} if row.fair_by else {}
    service = {"service": row.service} if row.service else {}
    return {
        "sink": row.name,
        **service,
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


def _adoption_fields(old: AdoptionRow | None, new: AdoptionRow | None) -> dict[str, Any]:
    row: Any = new or old
    return {"adoption": row.name, "service": row.service}


def _fields_text(row: Any) -> str:
    """Format a row's fields as text. The field `schedule` is omitted if it has its default value."""
    fields = {
        name: json.dumps(value) for name, value in _json_fields(row).items() if (name, value) != ("schedule", "relay")
    }
    if "share" in fields and (row.lo, row.hi) == (0, 100):
        fields["share"] = "100%"
    return ", ".join(f"{name} {text}" for name, text in fields.items() if name not in ("kind", "sink"))
