"""`relay status`: a table of the sinks, printed once or, with `--watch`, repeatedly."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click
from click.core import ParameterSource

from relay.commands import Globals
from relay.commands.connection import database_of, unknown_sink
from relay.commands.options import duration
from relay.commands.output import age, describe_hold, print_json
from relay.errors import CheckFailed, DatabaseUnavailable, UsageError
from relay.runtime.terminal import counted, new_table, one_line, print_table, timestamp
from relay.runtime.timers import Interval

if TYPE_CHECKING:
    from rich.console import Group

    from relay.admin.schedules import ScheduleStatus
    from relay.admin.status import RelayStatus, SinkStatus, Status, Traffic
    from relay.config.settings import BaseSettings
    from relay.database.connection import Address, Database
    from relay.telemetry.source_stats import SourceStats
    from relay.telemetry.source_tables import SourceTable, TotalBacklog

TITLES: Final = (
    *("SINK", "DUE", "LATER", "RETRYING", "HELD", "KEYS", "CLAIMED", "DEAD", "OLDEST DUE", "PAUSED", "CIRCUIT"),
)
WAITING_COLUMNS: Final = ("LATER", "RETRYING", "HELD", "KEYS")
"""The columns whose sum is `SinkStatus.scheduled`."""
OPTIONAL_COLUMNS: Final = (*WAITING_COLUMNS, "SCHEDULED", "PAUSED")
"""The columns that a narrow table omits when they are empty for every sink."""
LAG_INTERVAL_S: Final = 10.0
"""Seconds between two reads of the lags with `--watch`. Each read opens connections to the brokers."""


@click.command(context_settings={"show_default": True})
@click.option("--sink", "sinks", multiple=True, metavar="NAME", help="Only this sink. May be repeated.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--watch", is_flag=True, help="Refresh the status and show rates until Ctrl-C.")
@click.option("--interval", type=duration, default="1s", help="With --watch: time between updates.")
@click.option("--check", is_flag=True, help="Exit with code 3 if one of the problems above is found.")
@click.option("--max-age", type=duration, default="60s", help="With --check: longest wait of a due message.")
@click.option("--max-dead", type=click.IntRange(0), default=0, help="With --check: maximum dead messages per sink.")
@click.pass_obj
def status(
    options: Globals,
    sinks: tuple[str, ...],
    as_json: bool,
    watch: bool,
    interval: float,
    check: bool,
    max_age: float,
    max_dead: int,
) -> None:
    """Show the backlog of each sink, each source table and each consumer group, and each schedule's next run.

    \b
    With --check, the command reports these problems:
    - messages without a route, or for a sink that is not configured
    - an open circuit, or an unavailable destination
    - more dead messages than --max-dead
    - a message or source table row that is due for longer than --max-age
    - due messages while no relay is running, or a sink that no relay serves
    - blocked keys
    - routes whose shares do not cover all traffic
    - schedules that fail to write their messages
    - a source table that has stopped feeding the relay
    - cut-overs that a schema migration has broken, and stranded jobs
    - late jobs that a cut-over leaves to existing workers, if none is alive
    - publications, row security or a restore that stop or slow delivery
    - a configuration, here or in a running relay, that was not applied

    The backlog of a paused sink is not a problem, and neither are the problems of another service. With --sink, the
    check ignores messages without a route and the problems of other sinks.

    If a sink consumes from a broker, the messages that wait in the broker count as due. For such a sink, --check also
    reports an unknown lag, messages that were deleted before they ran, and a backlog or pause that has used up half of
    the broker's retention period.
    """
    from relay.admin.scope import concerns_sinks
    from relay.python_jobs.interface import describe, examine_jobs, read_lags

    if watch and (as_json or check):
        raise UsageError("expected --watch alone, got it with --json or --check")
    _require_flag("interval", needs="watch", has_flag=watch)
    _require_flag("max_age", needs="check", has_flag=check)
    _require_flag("max_dead", needs="check", has_flag=check)
    with database_of(options, "relay status") as (database, settings):
        if watch:
            _watch(database, settings, interval, sinks)
            return
        tables = _tables_for_sinks(_source_tables(database, settings, max_age if check else math.inf), sinks)
        snapshot, backlogs = _read(database, sinks, tables)
        lags = read_lags(database, settings, [sink.name for sink in snapshot.sinks])
        address = database.address()
        problems = []
        if check:
            # Imported here because only a check needs the adapters of job libraries.
            from relay.commands.status_check import problems_of

            problems = problems_of(
                database, settings, snapshot, tables, lags, sinks=sinks, max_age=max_age, max_dead=max_dead
            )
    job_findings = [
        finding for finding in examine_jobs(settings, with_project=False) if finding.kind.level == "problem"
    ]
    warnings = [
        {"code": finding.kind.code, "text": describe(finding)}
        for finding in job_findings
        if concerns_sinks(finding.what, sinks)
    ]
    if as_json:
        extra_fields = {
            "database": address._asdict(),
            "job_warnings": warnings,
            "source_tables": [table.model_dump() | {"state": table.state} for table in tables],
        }
        print_json(
            _json_document(snapshot, lags, backlogs) | {name: part for name, part in extra_fields.items() if part}
        )
    else:
        _print(snapshot, lags, _table_lines(tables, backlogs), address)
        _print_lines(*(warning["text"] for warning in warnings))
    if problems:
        raise CheckFailed("\n".join(" ".join(problem.splitlines()) for problem in problems))


def _read(
    database: Database, sinks: Sequence[str], tables: Sequence[SourceTable]
) -> tuple[Status, dict[str, TotalBacklog]]:
    """Read the status and the backlog of each sink that `tables` feed, narrowed to `sinks` if there are any.

    Raises `UsageError` for a sink that is not in the database, unless messages name it.
    """
    from relay.admin.status import read_status
    from relay.telemetry.source_tables import TotalBacklog

    snapshot = read_status(database)
    messages = {sink.name: sink.due + sink.claimed for sink in snapshot.sinks if sink.known}
    backlogs = {}
    for name in sinks or messages:
        is_only_sink = list(messages) == [name]
        if backlog := TotalBacklog.of(name, messages.get(name, 0), tables, is_only_sink=is_only_sink):
            backlogs[name] = backlog
    if not sinks:
        return snapshot, backlogs
    if unknown := set(sinks) - {sink.name for sink in snapshot.sinks}:
        raise unknown_sink(database, min(unknown))
    return _status_for_sinks(snapshot, sinks), backlogs


def _status_for_sinks(snapshot: Status, sinks: Sequence[str]) -> Status:
    return replace(
        snapshot,
        sinks=[sink for sink in snapshot.sinks if sink.name in sinks],
        unavailable=[destination for destination in snapshot.unavailable if destination.sink in sinks],
        limits={name: limit for name, limit in snapshot.limits.items() if name in sinks},
        holds=[hold for hold in snapshot.holds if hold.sink in (None, *sinks)],
    )


def _tables_for_sinks(tables: Sequence[SourceTable], sinks: Sequence[str]) -> list[SourceTable]:
    return [table for table in tables if not sinks or table.sink in (None, *sinks)]


def _source_tables(database: Database, settings: BaseSettings, max_age: float = math.inf) -> list[SourceTable]:
    if settings.sources.at("adopt"):
        # Imported here because the adapters of job libraries take long to load.
        from relay.adopt.inventory.backlog import current_source_tables

        return current_source_tables(database, settings, max_age=max_age)
    from relay.telemetry.source_tables import read_source_tables

    return read_source_tables(database)


def _require_flag(option: str, *, needs: str, has_flag: bool) -> None:
    """Raise `UsageError` if the user passed `option` without the flag named by `needs`."""
    if not has_flag and click.get_current_context().get_parameter_source(option) is not ParameterSource.DEFAULT:
        raise UsageError(f"expected --{option.replace('_', '-')} with --{needs}, got it alone")


def _print(snapshot: Status, lags: Mapping[str, SourceStats], table_lines: Sequence[str], address: Address) -> None:
    from relay.config.adoptions import describes_bridge

    if sys.stdout.isatty():
        print_table(*_narrow_table(snapshot.sinks))
        _print_lines(*_reason_lines(snapshot.sinks))
    else:
        print_table(TITLES, [_cells(sink) for sink in snapshot.sinks])
    _print_lines(f"database {address}", *_service_lines(snapshot.sinks))
    _print_lines(*_lag_lines(lags), *table_lines, *_bottleneck_lines(snapshot))
    for destination in snapshot.unavailable:
        _print_lines(
            f'{destination.sink}: destination "{destination.name}" is unavailable for {age(destination.seconds)}, '
            f"{counted(destination.waiting, 'message')} waiting: {destination.reason}"
        )
    _print_lines(
        *(f"{sink.name} waits: {reason}" for sink in snapshot.sinks if (reason := snapshot.limit_reason(sink)))
    )
    _print_lines(
        *(
            f"{name}: its window limits nothing, as the broker cannot be read: {limit.failure}"
            for name, limit in snapshot.limits.items()
            if limit.blind
        )
    )
    for sink in snapshot.sinks:
        if sink.expired:
            _print_lines(f"{sink.name}: {counted(sink.expired, 'message')} expired: relay dead list --expired")
    _print_lines(*snapshot.remarks())
    for hold in snapshot.holds:
        _print_lines(
            f"hold {hold.id} on {describe_hold(hold)}, {counted(hold.waiting, 'message')} waiting: {hold.reason}"
        )
    _print_lines(*map(_schedule_line, snapshot.schedules))
    for relay in snapshot.inventory:
        waits = "".join(f"; not {name}: {reason}" for name, reason in relay.waits.items())
        served_sinks = ", ".join(relay.sinks) or "nothing"
        _print_lines(
            f"relay {relay.worker}, {relay.version or '?'}, for {age(relay.up_seconds)}, serves {served_sinks}{waits}"
        )
        for name, adoption in relay.adoptions.items():
            label = "bridge" if describes_bridge(adoption) else "adoption"
            _print_lines(f"  {label} {name}: {_adoption_line(adoption)}")
    _print_lines(*(warning.text for warning in snapshot.version_warnings))
    if not any(sink.known for sink in snapshot.sinks):
        _print_lines("no sinks: relay apply writes the configured sinks to the database")
    click.echo(f"{counted(snapshot.relays, 'relay')}, {counted(snapshot.unrouted, 'message')} without a route")


def _service_lines(sinks: Sequence[SinkStatus]) -> list[str]:
    """Return a line with the sinks of each service, or none if no service has a name."""
    if not any(sink.service for sink in sinks):
        return []
    names_by_service: dict[str, list[str]] = {}
    for sink in sinks:
        if sink.known:
            title = f"service {sink.service}" if sink.service else "without a service name"
            names_by_service.setdefault(title, []).append(sink.name)
    return [f"{title}: {', '.join(names)}" for title, names in sorted(names_by_service.items())]


def _bottleneck_lines(snapshot: Status) -> list[str]:
    return [
        one_line(f"{sink.name} is behind. {bottleneck.text}")
        for sink in snapshot.sinks
        if (bottleneck := snapshot.bottleneck(sink))
    ]


def _lag_lines(lags: Mapping[str, SourceStats]) -> Iterator[str]:
    for name, stats in lags.items():
        group = f'group "{stats.group}"' if stats.group else "its group"
        lag = f"an unknown lag: {stats.reason}" if stats.lag is None else f"a lag of {counted(stats.lag, 'message')}"
        if stats.lag and stats.oldest_seconds is not None:
            about = "about " if stats.is_age_estimated else ""
            lag += f", the oldest {about}{age(stats.oldest_seconds)} old"
        if stats.lost:
            lag += f"; the broker has deleted {counted(stats.lost, 'message')} unread"
        yield one_line(f'{name}: {group} of sink "{stats.source}" has {lag}')


def _table_lines(tables: Sequence[SourceTable], backlogs: Mapping[str, TotalBacklog]) -> list[str]:
    totals = [f"{name} has {backlog.text}" for name, backlog in backlogs.items() if backlog.rows]
    return [one_line(line) for line in (*map(_table_line, tables), *totals)]


def _table_line(table: SourceTable) -> str:
    backlog = "" if table.backlog is None else f", {table.backlog_text} due"
    oldest = f", the oldest for {age(table.oldest_seconds)}" if table.oldest_seconds else ""
    if table.returned_rows:
        oldest += f", {table.returned_rows:,} due for your existing workers (oldest: {age(table.returned_seconds)})"
    excluded = f", {table.excluded_text}" if table.excluded_rows else ""
    share = "" if table.share is None else f", relays take {table.share}%"
    line = f"{table.title}: {table.state}{share}{backlog}{oldest}{excluded}"
    return f"{line}: {table.reasons}" if table.reasons else line


def _schedule_line(schedule: ScheduleStatus) -> str:
    title = f"schedule {schedule.name} ({schedule.cron}, {schedule.timezone})"
    if schedule.next_tick is None or schedule.due_in_seconds is None:
        return f"{title}: paused for {age(schedule.paused_seconds)}: {one_line(schedule.paused or '')}"
    when = (
        f"in {age(schedule.due_in_seconds)}"
        if schedule.due_in_seconds >= 0
        else f"{age(-schedule.due_in_seconds)} late"
    )
    line = f"{title}: next run {timestamp(schedule.next_tick)}, {when}"
    return f"{line}: {schedule.error}" if schedule.error else line


def _adoption_line(report: dict[str, Any]) -> str:
    """Format a relay's report of one adoption (see `RelayStatus.adoptions`) as a line."""
    if "moved" not in report:
        return str(report["waits"])
    parts = [f"{counted(report['moved'], 'row')} moved from {report['table']}"]
    if rate := report.get("shared_rate"):
        parts.append(f"may move up to {counted(rate, 'job')} per second while existing workers run (shared_rate)")
    parts += [
        f"{counted(group['jobs'], 'job')} of {group['kind']} left: {group['reason']}" for group in report["staying"]
    ]
    if report["waits"]:
        parts.append(f"waits: {report['waits']}")
    return "; ".join(parts)


def _print_lines(*lines: str) -> None:
    for line in lines:
        click.echo(one_line(line))


def _json_document(
    snapshot: Status, lags: Mapping[str, SourceStats], backlogs: Mapping[str, TotalBacklog]
) -> dict[str, Any]:
    sinks: dict[str, dict[str, Any]] = {}
    for sink in snapshot.sinks:
        unknown = {} if sink.known else {"unknown": True}
        sinks[sink.name] = {**_json_fields(sink, "name", "known", "served"), "circuit": sink.circuit, **unknown}
    for name, lag in lags.items():
        sinks[name]["consume"] = lag.model_dump()
    for name, backlog in backlogs.items():
        sinks[name]["backlog"] = backlog.model_dump(exclude={"polling"})
    for destination in snapshot.unavailable:
        fields = {
            "reason": destination.reason,
            "seconds": round(destination.seconds, 3),
            "waiting": destination.waiting,
        }
        sinks[destination.sink].setdefault("unavailable", {})[destination.name] = fields
    for sink in snapshot.sinks:
        if bottleneck := snapshot.bottleneck(sink):
            sinks[sink.name]["bottleneck"] = bottleneck.model_dump(exclude={"sizes"})
        if sink.name in snapshot.limits:
            sinks[sink.name]["pace"] = {
                "waits": snapshot.limit_reason(sink),
                **snapshot.limits[sink.name].status_fields(),
            }
    relays = [
        _json_fields(relay) if relay.adoptions else _json_fields(relay, "adoptions") for relay in snapshot.inventory
    ]
    extra_fields = {
        name: getattr(snapshot, name) for name in ("unlisted_sinks", "unlisted_destinations", "unrouted_dead")
    }
    extra_fields["version_warnings"] = [warning._asdict() for warning in snapshot.version_warnings]
    extra_fields["schedules"] = {schedule.name: _json_fields(schedule, "name") for schedule in snapshot.schedules}
    return {"sinks": sinks, "unrouted": snapshot.unrouted, "relays": relays} | {
        name: n for name, n in extra_fields.items() if n
    }


def _json_fields(row: SinkStatus | RelayStatus | ScheduleStatus, *left_out: str) -> dict[str, Any]:
    """Return the fields of `row` except `left_out`, with seconds rounded to milliseconds, and times as text."""
    fields = {name: value for name, value in row._asdict().items() if name not in left_out}
    if fields.get("service") is None:
        fields.pop("service", None)
    fields |= {name: timestamp(value) for name, value in fields.items() if isinstance(value, datetime)}
    return {name: round(value, 3) if isinstance(value, float) else value for name, value in fields.items()}


def _cells(sink: SinkStatus) -> tuple[str, ...]:
    """Return a sink's table row, in the order of `TITLES`."""
    counts = (sink.due, sink.later, sink.retrying, sink.held, sink.keys, sink.claimed, sink.dead)
    numbers = (f"{number:,}" for number in counts)
    name = sink.name if sink.known else f"{sink.name} (not configured)"
    circuit = sink.circuit if sink.circuit_reason is None else f"open: {one_line(sink.circuit_reason)}"
    return (name, *numbers, age(sink.oldest_due_seconds), _paused_cell(sink), circuit)


def _narrow_table(sinks: Sequence[SinkStatus], *, summed: bool = False) -> tuple[list[str], list[list[str]]]:
    """Return the titles and rows of the status table, compact enough for a terminal of 80 columns.

    The columns of `OPTIONAL_COLUMNS` are omitted if they are empty. So are the reasons for a pause or an open circuit,
    which `_reason_lines` gives.

    Args:
        summed: show one column, SCHEDULED, in place of LATER, RETRYING, HELD and KEYS.
    """
    rows = [dict(zip(TITLES, _cells(sink), strict=True)) for sink in sinks]
    for row, sink in zip(rows, sinks, strict=True):
        row |= {"CIRCUIT": sink.circuit, "PAUSED": "-" if sink.paused is None else age(sink.paused_seconds or 0.0)}
        row |= {"SINK": sink.name, "SCHEDULED": f"{sink.scheduled:,}"}
    waiting = ("SCHEDULED",) if summed else WAITING_COLUMNS
    titles = ["SINK", "DUE", *waiting, "CLAIMED", "DEAD", "OLDEST DUE", "PAUSED", "CIRCUIT"]
    optional_titles = [title for title in titles if title in OPTIONAL_COLUMNS]
    hidden_titles = [title for title in optional_titles if all(row[title] in ("", "0", "-") for row in rows)]
    visible_titles = [title for title in titles if title not in hidden_titles]
    return visible_titles, [[row[title] for title in visible_titles] for row in rows]


def _reason_lines(sinks: Sequence[SinkStatus]) -> Iterator[str]:
    """Yield a line for each sink that is not configured, is paused or is unavailable, with the reason."""
    for sink in sinks:
        if not sink.known:
            yield f"{sink.name} is not configured"
        if sink.paused is not None:
            yield f"{sink.name} is paused: {one_line(sink.paused)}"
        if sink.circuit_reason is not None:
            yield f"{sink.name} is unavailable: {one_line(sink.circuit_reason)}"


def _paused_cell(sink: SinkStatus) -> str:
    """Return the PAUSED cell: the reason and the duration of the pause, or `-`."""
    if sink.paused is None:
        return "-"
    reason = one_line(sink.paused)
    return reason if sink.paused_seconds is None else f"{reason} ({age(sink.paused_seconds)})"


class WatchSample(NamedTuple):
    """One update of `--watch`: the status, and rates since the previous update."""

    status: Status
    at: datetime
    summary: str
    growth: dict[str, str]
    """The change in due messages per second, formatted, by sink name."""
    lags: Mapping[str, SourceStats] = {}
    table_lines: Sequence[str] = ()
    address: Address | None = None


def _watch(database: Database, settings: BaseSettings, interval: float, sinks: Sequence[str]) -> None:
    """Show the status every `interval` seconds until Ctrl-C: a live table on a terminal, lines in a pipe."""
    from rich.live import Live
    from rich.text import Text

    with suppress(KeyboardInterrupt):
        if sys.stdout.isatty():
            with Live(auto_refresh=False) as live:
                for sample in _samples(database, settings, interval, sinks):
                    live.update(Text(sample) if isinstance(sample, str) else _sample_table(sample), refresh=True)
        else:
            for sample in _samples(database, settings, interval, sinks):
                click.echo(sample if isinstance(sample, str) else "\n".join(_sample_lines(sample)))


def _samples(
    database: Database, settings: BaseSettings, interval: float, sinks: Sequence[str]
) -> Iterator[WatchSample | str]:
    """Yield a sample every `interval` seconds, or an error text while the database is unavailable."""
    from relay.admin.status import read_traffic
    from relay.python_jobs.interface import read_lags
    from relay.telemetry.source_tables import read_adopted

    previous_reading = None
    lags = {}
    lag_timer = Interval(LAG_INTERVAL_S)
    while True:
        try:
            tables = _tables_for_sinks(read_adopted(database), sinks)
            snapshot, backlogs = _read(database, sinks, tables)
            reading = snapshot, read_traffic(database)
            address = database.address()
            if lag_timer.fire():
                lags = read_lags(database, settings, [sink.name for sink in reading[0].sinks])
        except DatabaseUnavailable as error:
            previous_reading = None
            yield f"the database is unavailable: {error}"
        else:
            sample = _compare(*reading, previous_reading)
            # The outbox does not show the growth of a backlog that is mostly in a table.
            sample.growth.update({name: "-" for name, backlog in backlogs.items() if backlog.rows > backlog.messages})
            yield sample._replace(lags=lags, table_lines=_table_lines(tables, backlogs), address=address)
            previous_reading = reading
        time.sleep(interval)


def _compare(status: Status, traffic: Traffic, previous_reading: tuple[Status, Traffic] | None) -> WatchSample:
    old_status, old_traffic = previous_reading or (status, traffic)

    def rate(change: int, sign: str = "") -> str:
        return f"{change / max(traffic.now - old_traffic.now, 0.001):{sign},.0f}/s" if previous_reading else "-"

    due = {sink.name: sink.due for sink in old_status.sinks}
    growth = {sink.name: rate(sink.due - due.get(sink.name, 0), "+") for sink in status.sinks}
    summary = (
        f"written {rate(traffic.written - old_traffic.written)}, gone {rate(traffic.gone - old_traffic.gone)}, "
        f"{counted(status.relays, 'relay')}, {counted(status.unrouted, 'message')} without a route"
    )
    return WatchSample(status, datetime.fromtimestamp(traffic.now, UTC), summary, growth)


def _sample_lines(sample: WatchSample) -> Iterator[str]:
    yield f"{timestamp(sample.at)} {sample.summary}"
    names = [title.lower().replace(" ", "_") for title in TITLES]
    for sink in sample.status.sinks:
        fields = " ".join(f"{name}={value}" for name, value in zip(names, _cells(sink), strict=True))
        yield f"{timestamp(sample.at)} {fields} growth={sample.growth[sink.name]}"
    yield from (
        f"{timestamp(sample.at)} {line}"
        for line in (*_lag_lines(sample.lags), *sample.table_lines, *_bottleneck_lines(sample.status))
    )


def _sample_table(sample: WatchSample) -> Group:
    from rich.console import Group
    from rich.text import Text

    titles, rows = _narrow_table(sample.status.sinks, summed=True)
    # Wrap two-word titles to keep their columns narrow.
    table = new_table([*(title.replace(" ", "\n") for title in titles), "GROWTH"])
    for sink, row in zip(sample.status.sinks, rows, strict=True):
        table.add_row(*map(Text, row), sample.growth[sink.name])
    lines = [
        *_reason_lines(sample.status.sinks),
        one_line(f"database {sample.address}"),
        *_service_lines(sample.status.sinks),
        *_lag_lines(sample.lags),
        *sample.table_lines,
        *_bottleneck_lines(sample.status),
        sample.summary,
    ]
    return Group(table, *map(Text, lines))
