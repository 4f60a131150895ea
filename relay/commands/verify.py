"""`relay verify`."""

from datetime import datetime, timedelta

import click

from relay.commands import Globals
from relay.commands.adoptions import adoption_of, sink_settings, utc
from relay.commands.options import duration, moment, single_option
from relay.commands.output import print_json
from relay.errors import CheckFailed
from relay.runtime.terminal import one_line, print_table


@click.command()
@click.argument("name")
@single_option(
    "--from", "since", type=moment, metavar="TIME", help="2h (ago), or 2026-01-31T12:00:00Z. Default: the start."
)
@single_option("--to", "until", type=moment, metavar="TIME", help="The end, written like --from. Default: now.")
@click.option(
    "--max-age",
    type=duration,
    default="1m",
    metavar="TIME",
    help="A due message that has waited longer counts as never sent (1m).",
)
@click.option(
    "--limit", type=click.IntRange(0, 10**9), default=20, metavar="N", help="Messages to list per problem (20)."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def verify(
    options: Globals,
    name: str,
    since: timedelta | datetime | None,
    until: timedelta | datetime | None,
    max_age: float,
    limit: int,
    as_json: bool,
) -> None:
    """Compare the jobs that the cut-over NAME moved with what the broker holds.

    The command exits with code 3 if a message is missing, duplicated, altered, out of order, or was never sent, or if a
    job is still reserved. It does not consume any messages.
    """
    from relay.admin.dead import resolve_time
    from relay.adopt.cutover import faults, steps, stranded
    from relay.adopt.cutover import verify as verification
    from relay.adopt.inventory.backlog import current_source_tables
    from relay.adopt.inventory.report import delivered_kind_warnings
    from relay.adopt.libraries import table_checks

    with adoption_of(options, name) as (database, adoption, sink):
        since_time = resolve_time(database, since)
        until_time = resolve_time(database, until)
        settings = sink_settings(options, sink)
        refusals = table_checks.refusals(database, adoption, reading_jobs=False)
        order_caveat = adoption.adapter.order_caveat if settings.ordered else None
        report = verification.verify(
            database,
            name,
            settings,
            since=since_time,
            until=until_time,
            max_age=max_age,
            limit=limit,
            moves_in_order=not order_caveat,
        )
        warnings = delivered_kind_warnings(database, name, settings)
        if order_caveat:
            warnings.append(f"the order was checked only from the outbox to the broker: {order_caveat}")
        warnings += [f"jobs may be left in the jobs table: {refusal}" for refusal in refusals]
        state = steps.running_state(database, name)
        table_faults = [] if refusals else faults.of_table(database, adoption, state.share, has_shadow=state.shadow)
        warnings += [fault.text() for fault in (*stranded.find(database, name, adoption), *table_faults)]
        all_tables = current_source_tables(database, options.base(), max_age=max_age)
        tables = [table for table in all_tables if table.adoption == name]
        if not refusals:
            warnings += filter(None, (table.fault(max_age) for table in tables))
    if as_json:
        findings = [finding._asdict() for finding in report.findings]
        print_json({"adoption": name, "sink": sink, **report.document(), "findings": findings, "warnings": warnings})
    else:
        click.echo(f"{name} → {sink}, from {utc(report.since)} to {utc(report.until)}, by {report.method}")
        click.echo(report.summary())
        rows = [[str(cell or "-") for cell in finding] for finding in report.findings]
        if rows:
            print_table(("PROBLEM", "ID", "MESSAGE_ID", "SOURCE ID", "DETAIL"), rows)
        for warning in warnings:
            click.echo(one_line(f"warning: {warning}"))
    if report.reserved:
        raise CheckFailed(stranded.still_reserved_message(name, report.reserved))
    if not report.clean:
        message = f'the jobs of "{name}" and sink "{sink}" differ'
        if report.counts["missing"]:
            message += "; if the broker deletes old messages, verify a shorter time with --from"
        raise CheckFailed(message)
