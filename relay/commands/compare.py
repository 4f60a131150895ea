"""`relay compare`."""

from __future__ import annotations

import textwrap
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from relay.commands import Globals
from relay.commands.adoptions import STATEMENT_TIMEOUT_S, sink_settings
from relay.commands.connection import check_sink, database_of, open_database
from relay.commands.options import duration, single_option
from relay.commands.output import print_json
from relay.errors import ActionRequired, CheckFailed, UsageError
from relay.runtime.terminal import counted, one_line, shown

if TYPE_CHECKING:
    from relay.adopt.comparison import Sample
    from relay.config.settings import SinkSettings
    from sinks.contract.takeover import Comparison, Difference, SampleRow

RETRY_S = 1.0


@click.command(context_settings={"show_default": True})
@click.argument("name", required=False, metavar="[ADOPTION|TABLE]")
@click.option("--column", "columns", multiple=True, metavar="NAME=COLUMN", help="An argument of the table's trigger.")
@click.option("--pending", is_flag=True, help="Take the messages that wait for --sink, and no table's rows.")
@single_option("--sink", metavar="NAME", help="The Kafka sink. Default: that of the adoption or the routes.")
@click.option("--topic", "topics", multiple=True, metavar="NAME", help="A further topic of the present producer.")
@click.option("--rows", type=click.IntRange(1, 100_000), default=1000, help="The number of newest rows.")
@click.option("--wait", type=duration, default="10s", metavar="TIME", help="Time for the producer to send them.")
@click.option("--accept", multiple=True, metavar="CODE", help="A difference that consumers do not mind.")
@click.option("--payload", is_flag=True, help="Show the keys, headers and values of the examples.")
@click.option("--switch-steps", is_flag=True, help="Only print the steps that replace Debezium in this database.")
@single_option("--slot", metavar="NAME", help="With --switch-steps: the connector's slot.name.")
@single_option("--publication", metavar="NAME", help="With --switch-steps: the connector's publication.name.")
@click.option("--json", "as_json", is_flag=True, help="One JSON document.")
@click.pass_obj
def compare(
    options: Globals,
    name: str | None,
    columns: tuple[str, ...],
    pending: bool,
    sink: str | None,
    topics: tuple[str, ...],
    rows: int,
    wait: float,
    accept: tuple[str, ...],
    payload: bool,
    switch_steps: bool,
    slot: str | None,
    publication: str | None,
    as_json: bool,
) -> None:
    """Compare the records that the relay would send with those that the present producer has written to Kafka.

    It takes the newest rows of an adopted table, or of a table for the trigger relay.accept_debezium, which need not
    exist yet. It compares their topics, partitions, keys, headers and values, and names the setting that removes a
    difference. It sends nothing, and joins no consumer group.

    Exit code 3 if a record differs or is missing, or if there was nothing to compare.
    """
    from sinks.contract.takeover import Difference

    if pending == (name is not None) or (pending and sink is None):
        raise UsageError("expected an adoption or a table, or else --pending with --sink")
    if switch_steps and name:
        _print_steps(options, name, columns, sink, slot, publication, as_json=as_json)
        return
    if switch_steps or slot or publication:
        raise UsageError("expected a table with --switch-steps, and --slot or --publication only with both")
    sample = _read(options, name, columns, sink, rows)
    sink = sink or _only_kafka_sink(options, list(sample.by_sink))
    ours = sample.by_sink[sink] if sink else []
    found = _compared(sink_settings(options, sink) if sink else None, ours, topics, wait, with_values=payload)
    found.differences += [Difference("unsent", reason, len(ids), ids[0]) for reason, ids in sample.unsent.items()]
    for one in found.differences:
        one.is_accepted |= one.code in accept
    left = [one.code for one in found.differences if not one.is_accepted]
    if as_json:
        print_json({"sink": sink, "rows": len(ours), "equal": bool(found.compared and not left), **asdict(found)})
    else:
        places = f" in {', '.join(found.topics)}" if found.topics else ""
        click.echo(one_line(f"{counted(len(ours), 'row')}, and {counted(found.compared, 'record')} of them{places}"))
        for one in sorted(found.differences, key=lambda one: one.is_accepted):
            _print(one, sink)
    if not found.compared:
        hint = "" if ours or left or pending else "; if the application deletes its rows, use --pending"
        raise CheckFailed(f"found nothing to compare{hint}")
    if left:
        raise CheckFailed(f"the records differ: {', '.join(dict.fromkeys(left))}")
    if not as_json:
        click.echo("the records are equal")


def _print_steps(
    options: Globals,
    name: str,
    columns: Sequence[str],
    sink: str | None,
    slot: str | None,
    publication: str | None,
    *,
    as_json: bool,
) -> None:
    from relay.adopt import comparison, debezium

    settings = options.base()
    sink = _only_kafka_sink(options, [one for one in settings.sources.at("sinks") or () if sink in (None, one)])
    if sink is None:
        raise UsageError("expected a configured Kafka sink: see relay docs guides/debezium.md")
    with closing(open_database(settings, name="relay compare")) as database:
        setup = debezium.inspect(database, comparison.find_table(database, name)[:2], slot, publication)
    checks = list(debezium.checks(setup, sink))
    *steps, rollback = debezium.steps(setup, sink, columns)
    if as_json:
        print_json({"checks": checks, "steps": [one._asdict() for one in steps], "rollback": rollback._asdict()})
        return
    click.echo("Nothing was changed or compared. Save these steps: they cannot be printed after the switch.\n")
    click.echo("\n- ".join(["Check first:", *map(one_line, checks)]))
    for label, step in (*enumerate(steps, 1), ("Rollback", rollback)):
        click.echo(f"\n{textwrap.fill(one_line(f'{label}. {step.text}'), 110)}\n")
        for line in (*step.properties, *step.sql.splitlines(), *step.commands):
            click.echo(f"    {shown(line)}")


def _read(options: Globals, name: str | None, columns: Sequence[str], sink: str | None, rows: int) -> Sample:
    from relay.adopt import comparison
    from relay.config.adoptions import usable_adoption

    with database_of(options, "relay compare", timeout=STATEMENT_TIMEOUT_S) as (database, settings):
        if name is not None and name in (settings.sources.at("adopt") or ()):
            adoption = usable_adoption(settings.sources, name)
            if columns or not (sink := sink or adoption.sink):
                raise UsageError(
                    f'expected a sink in [adopt.{name}] or by --sink, and no --column: "{name}" is an adoption'
                )
            return comparison.of_adoption(database, adoption, sink, rows)
        if sink is not None:
            check_sink(database, sink)
        if name is None:
            return comparison.pending(database, str(sink), rows)
        return comparison.of_table(database, name, columns, rows)


def _only_kafka_sink(options: Globals, names: Sequence[str]) -> str | None:
    """Return the one of these sinks that can compare; None if there are no sinks."""
    from sinks.contract.takeover import Comparable

    able = [name for name in names if issubclass(sink_settings(options, name).sink_class, Comparable)]
    if names and len(able) != 1:
        raise UsageError(f"expected the rows to go to one Kafka sink, got {', '.join(names)}; name one with --sink")
    return able[0] if able else None


def _compared(
    settings: SinkSettings | None, rows: Sequence[SampleRow], topics: Sequence[str], wait_s: float, *, with_values: bool
) -> Comparison:
    """Compare until every row has its record, for at most `wait_s` seconds."""
    from sinks.base import SinkUnavailable
    from sinks.contract.takeover import Comparable, Comparison

    if settings is None:
        return Comparison()
    deadline = time.monotonic() + wait_s
    with closing(settings.sink_class(settings.config)) as sink:
        if not isinstance(sink, Comparable):
            raise UsageError(f'expected a Kafka sink, got "{settings.name}" of the type {settings.type}')
        while True:
            try:
                found = sink.compare(rows, topics, with_values=with_values)
            except SinkUnavailable as error:
                raise ActionRequired(f'sink "{settings.name}" cannot be read: {error.reason}') from error
            if all(one.code != "missing" for one in found.differences) or time.monotonic() >= deadline:
                return found
            time.sleep(RETRY_S)


def _print(one: Difference, sink: str | None) -> None:
    lines = [
        f"{one.code}{' (accepted)' * one.is_accepted}: {one.what}: {counted(one.rows, 'row')}, such as {one.example}"
    ]
    lines += [f"  relay:    {one.ours}", f"  producer: {one.theirs}"] if one.ours is not None else []
    lines += [f"  {one.advice}"] if one.advice and not one.is_accepted else []
    lines += [f"  set in [sinks.{sink}]: {line}" for line in (one.setting or "").splitlines()]
    for line in lines:
        click.echo(line[:2] + one_line(line[2:]))
