"""`relay replay`."""

from __future__ import annotations

import json
import shlex
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from relay.basics.statements import statement
from relay.commands import Globals
from relay.commands.connection import check_sink, database_of, warn_if_paused
from relay.commands.options import moment, parsed, reason, single_option
from relay.commands.output import confirm, print_json, print_notice
from relay.errors import ActionRequired, ConfigError, UsageError
from relay.runtime.terminal import counted, progress, shown, timestamp

if TYPE_CHECKING:
    from relay.admin.routes import RouteRow
    from relay.config.settings import SinkSettings
    from relay.database.connection import Database
    from relay.history.replay import Replay


def _rate(text: str) -> float:
    from relay.config.rate_limits import parse_rate

    return parsed(parse_rate, text)


@click.command()
@single_option("--sink", required=True, metavar="NAME", help="The sink whose history is replayed.")
@single_option("--kind", metavar="PATTERN", help="Only kinds that match; * and ? are wildcards.")
@single_option("--key", metavar="KEY", help="Only this key.")
@single_option(
    "--from", "since", type=moment, metavar="TIME", help="Delivered since: 2h (ago), or 2026-01-31T12:00:00Z."
)
@single_option("--to", "until", type=moment, metavar="TIME", help="Delivered before; same formats as --from.")
@single_option("--to-sink", metavar="NAME", help="Replay into this sink. Without --to and --key, this seeds the sink.")
@click.option("--rate", type=_rate, metavar="N/s", help="Rate limit, such as 500/s.")
@click.option("--abandon", is_flag=True, help="Abandon an unfinished replay. Its queued messages are still sent.")
@reason()
@click.option("--dry-run", is_flag=True, help="Count the messages and change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def replay(
    options: Globals,
    /,
    rate: float | None,
    abandon: bool,
    dry_run: bool,
    yes: bool,
    as_json: bool,
    **params: Any,
) -> None:
    """Send messages of a sink's history again, in the order of their delivery.

    The messages keep their message_id, and get the header relay.replay. If the command is interrupted, run it again: it
    resumes without gaps or duplicates.

    With --to-sink, the command seeds a new sink that has no routes yet. It replays the history until it has caught up,
    and then copies the routes of --sink to the new sink. From then on, both sinks receive new messages.
    """
    with database_of(options, "relay replay") as (database, _):
        if abandon:
            document, text = _abandon(database, params["to_sink"] or params["sink"], dry_run)
        else:
            document, text = _replay(options, database, params, rate, dry_run=dry_run, yes=yes)
    if as_json:
        print_json(document | {"dry_run": dry_run})
    else:
        click.echo(text)


def _abandon(database: Database, target: str, dry_run: bool) -> tuple[dict[str, Any], str]:
    from relay.history import replay as replays

    unfinished_replay = replays.unfinished(database, target)
    if unfinished_replay is None:
        id_and_count = None
    elif dry_run:
        id_and_count = (unfinished_replay.id, unfinished_replay.messages)
    else:
        id_and_count = replays.abandon(database, target)
    if id_and_count is None:
        raise UsageError(f'expected an unfinished replay into sink "{target}", got none')
    replay_id, message_count = id_and_count
    verb = "would abandon" if dry_run else "abandoned"
    text = f"{verb} replay {replay_id} after {counted(message_count, 'message')}"
    return {"replay": replay_id, "replayed": message_count}, text


def _replay(
    options: Globals, database: Database, params: dict[str, Any], rate: float | None, *, dry_run: bool, yes: bool
) -> tuple[dict[str, Any], str]:
    from relay.history import replay as replays
    from relay.history.compaction import compaction_warning
    from relay.history.seeding import routes_for, seed

    replay_run = _find_or_build_replay(database, **params)
    routes = (
        routes_for(database.query(statement("admin/apply/configured_routes")), replay_run, params["kind"])
        if replay_run.seeds
        else []
    )
    message_count = replays.count(database, replay_run)
    start = replays.history_start(database, replay_run.source)
    is_short = start is not None and replay_run.since is not None and datetime.fromisoformat(replay_run.since) < start
    if start and is_short:
        print_notice(
            f'Warning: the history of sink "{replay_run.source}" begins at {timestamp(start)}, after --from: '
            "whatever was "
            "delivered earlier cannot be replayed"
        )
    # Seeding needs no warning: it ends with each key's newest message, so compaction cannot keep an outdated value.
    warning = (
        compaction_warning(database, replay_run, _settings_of(options, replay_run.target))
        if message_count and not replay_run.seeds
        else None
    )
    if warning:
        print_notice(f"Warning: {warning}")
    description = _description(replay_run, message_count, shows_target=bool(params["to_sink"]))
    if not dry_run and (replay_run.id or message_count or replay_run.seeds):
        if replay_run.id:
            print_notice(f"continuing replay {replay_run.id} after {counted(replay_run.messages, 'message')}")
        else:
            if not yes:
                confirm(f"Replay {description}?")
            replays.begin(database, replay_run)
        with progress("replayed", message_count) as on_progress:
            if replay_run.seeds:
                routes = seed(database, replay_run, params["kind"], rate, on_progress, print_notice)
            else:
                replays.run(database, replay_run, rate, on_progress)
    document: dict[str, Any] = {
        "replay": replay_run.id,
        "matched": message_count,
        "replayed": replay_run.messages,
        "routes": list(map(_json_fields, routes)),
    }
    if start and is_short:
        document["history_begins_at"] = timestamp(start)
    if warning:
        document["warning"] = warning
    if dry_run:
        return document, f"would replay {description}"
    if replay_run.id:
        warn_if_paused(database, replay_run.target)
    return document, _result_text(replay_run, routes)


def _description(replay_run: Replay, message_count: int, *, shows_target: bool) -> str:
    text = f'{counted(message_count, "message")} of sink "{replay_run.source}"'
    if shows_target:
        text += f' into sink "{replay_run.target}"'
    if replay_run.seeds:
        text += ", and then give it the live messages too"
    return text


def _settings_of(options: Globals, sink: str) -> SinkSettings | None:
    """Return the sink's settings, if this host has them. A replay needs only the database."""
    try:
        return options.usable().sinks.get(sink)
    except ConfigError:
        return None


def _find_or_build_replay(
    database: Database,
    *,
    sink: str,
    to_sink: str | None,
    kind: str | None,
    key: str | None,
    since: timedelta | datetime | None,
    until: timedelta | datetime | None,
) -> Replay:
    """Return the unfinished replay that was started with these options, or else a new one that is not stored yet.

    Raises:
        ActionRequired: a replay with other options into the same sink is unfinished.
        UsageError: a sink is unknown, `sink` keeps no history, or `since` is after `until`.
    """
    from relay.admin.dead import resolve_time
    from relay.history.replay import Replay, horizon, unfinished
    from sinks.basics.patterns import like

    _check_times(since, until)
    target = to_sink or sink
    check_sink(database, sink)
    check_sink(database, target)
    params = {"--sink": sink, "--to-sink": to_sink, "--kind": kind, "--key": key, "--from": since, "--to": until}
    words = [word for name, value in params.items() if value is not None for word in (name, _option_text(value))]
    command = shlex.join(["relay", "replay", *words])
    if unfinished_replay := unfinished(database, target):
        if unfinished_replay.command != command:
            raise ActionRequired(
                f'replay {unfinished_replay.id} into sink "{target}" is not finished. Continue it: '
                f"{unfinished_replay.command}; or end it "
                "by running that command with --abandon"
            )
        return unfinished_replay
    if not database.query(statement("history/replay/sink"), {"sink": sink})[0][0]:
        raise UsageError(f'sink "{sink}" keeps no history: give it a key such as history = "7d", and run relay apply')
    seeds = target != sink and key is None and until is None
    since_time = resolve_time(database, since)
    until_time = resolve_time(database, until)
    pattern = None if kind is None else like(kind)
    last_batch = None if seeds else horizon(database)
    return Replay(None, sink, target, command, pattern, key, since_time, until_time, last_batch)


def _check_times(since: timedelta | datetime | None, until: timedelta | datetime | None) -> None:
    """Raise `UsageError` if `--from` is after `--to`. Durations count backwards, so they are easily swapped."""
    if isinstance(since, timedelta) and isinstance(until, timedelta) and since < until:
        raise UsageError(
            f"expected --from before --to, got {_option_text(since)} ago and {_option_text(until)} ago: swap them"
        )
    if isinstance(since, datetime) and isinstance(until, datetime) and since > until:
        raise UsageError(f"expected --from before --to, got {_option_text(since)} and {_option_text(until)}: swap them")


def _option_text(value: str | timedelta | datetime) -> str:
    from sinks.quantities import format_duration

    if isinstance(value, timedelta):
        return format_duration(value.total_seconds())
    return value if isinstance(value, str) else value.isoformat()


def _json_fields(route: RouteRow) -> dict[str, Any]:
    share = {"share": [route.lo, route.hi]} if (route.lo, route.hi) != (0, 100) else {}
    return {"kind": route.kind, "sink": route.sink, **share}


def _result_text(replay_run: Replay, routes: list[RouteRow]) -> str:
    if replay_run.id is None:
        return "no message of the history matches"
    lines = [
        f'replay {replay_run.id} wrote {counted(replay_run.messages, "message")} for sink "{replay_run.target}"; '
        "relays deliver them"
    ]
    if routes:
        lines.append(
            'It gets the live messages now. Add its routes to the configuration, or "relay apply" removes them:'
        )
    for route in routes:
        lines += ["", "[[routes]]", *(f"{name} = {json.dumps(value)}" for name, value in _json_fields(route).items())]
    return "\n".join(map(shown, lines))
