"""`relay adopt plan`."""

from __future__ import annotations

import shlex
from contextlib import closing
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from relay.commands import Globals
from relay.commands.adoptions import skipped_line
from relay.commands.connection import open_database
from relay.commands.options import Word
from relay.commands.output import print_json, print_notice
from relay.errors import CheckFailed, UsageError
from relay.runtime.terminal import counted, one_line, shown

if TYPE_CHECKING:
    from relay.adopt.planning.plan import Plan

STATEMENT_TIMEOUT_S = 900.0
"""The statement timeout in seconds of `plan` and `inventory`, unless `database.timeout` is longer.

One statement reads the whole native table.
"""


SINK_TYPES = ("sidekiq", "kafka", "celery", "bullmq", "redis-stream", "sqs", "local")


@click.command()
@click.argument("library", required=False, metavar="[LIBRARY|TABLE]")
@click.option("--sink-type", type=Word(SINK_TYPES), help="Sink type for a custom table. A library also accepts local.")
@click.option("--sql", "as_sql", is_flag=True, help="Print only the grants and the trigger, for psql.")
@click.option("--toml", "as_toml", is_flag=True, help="Print only what to add to relay.toml.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def plan(
    options: Globals, library: str | None, sink_type: str | None, as_sql: bool, as_toml: bool, as_json: bool
) -> None:
    """Find table queues, and print a cut-over plan for each.

    The command looks for the queues of known libraries, and for tables that look like a queue or an outbox. It changes
    nothing.

    The plan lists the missing settings, the grants, the jobs that will be skipped, what changes for the application,
    and the next commands. For a custom table, it drafts the whole section, and marks each guess with a question. Name a
    LIBRARY to see only its queues, or any TABLE to get its draft. Exit code 3 if it finds no queue, or one whose jobs
    cannot be read or cannot move.
    """
    from relay.adopt.planning.plan import Planner

    if [as_sql, as_toml, as_json].count(True) > 1:
        raise UsageError("expected one of --sql, --toml and --json, got several")
    settings = options.base()
    timeout = max(STATEMENT_TIMEOUT_S, settings.database.timeout)
    with closing(open_database(settings, name="relay adopt plan", timeout=timeout)) as database:
        plans = Planner(database, settings.sources, sink_type).plans(library)
    if as_json:
        print_json({"plans": [asdict(table_plan) for table_plan in plans]})
    elif as_sql or as_toml:
        for table_plan in plans:
            _print_for_file(table_plan, as_sql=as_sql)
    else:
        for table_plan in plans:
            _print_plan(table_plan, is_one_of_several=len(plans) > 1 or library is not None)
    if not plans:
        raise CheckFailed(
            f"found no table of {library or 'a known library'} in this database, and none that looks like a queue; "
            "to draft the section for a table, run: relay adopt plan TABLE"
        )
    failed_plans = [table_plan for table_plan in plans if table_plan.problem]
    # A table that only looks like a queue must not fail the plans of the others.
    if len(failed_plans) == len(plans) or not all(map(_is_draft, failed_plans)):
        raise CheckFailed(
            f"the jobs of {', '.join(table_plan.table for table_plan in failed_plans)} cannot be read, or cannot move"
        )


def _print_for_file(table_plan: Plan, *, as_sql: bool) -> None:
    """Print only the plan's SQL or TOML on standard output, and its notices on standard error."""
    if as_sql:
        click.echo("\n".join(table_plan.grants))
        notices = [table_plan.problem]
    else:
        click.echo(table_plan.configuration)
        notices = [table_plan.warning, table_plan.problem, *table_plan.existing, *table_plan.questions]
        notices += [f"Polling needs an index: {index}" for index in table_plan.indexes]
    for line in notices:
        if line:
            print_notice(one_line(f"{table_plan.table}: {line}"))


def _is_draft(table_plan: Plan) -> bool:
    return table_plan.library == "table" and f"[adopt.{table_plan.name}]" in table_plan.configuration


def _capture_lines(table_plan: Plan) -> list[str]:
    if (capture := table_plan.capture) is None:
        return []
    sequence_guide = "relay docs reference/table.md#add-a-sequence-column"
    cause = "No column records the order of writing, so polling can reorder a key's events."
    if capture.obstacles:
        remedy = f"Add a sequence column instead: {sequence_guide}"
        return [f"{cause} The trigger relay.capture() does not fit:", *capture.obstacles, remedy]
    compare = ["relay", "compare", table_plan.table, *(f"--column={argument}" for argument in capture.arguments)]
    return [
        f"{cause} Recommended: the trigger relay.capture(), instead of an adoption.",
        *capture.cautions,
        "Configure only the sink and routes to it, and follow relay docs guides/capture-trigger.md",
        f"With Kafka, check the records first: {shlex.join(compare)}",
        "The switch, while the sink is paused:",
        *(f"  {line}" for line in capture.sql.splitlines()),
        "The rollback. Keep the poller stopped until the sink is empty:",
        *(f"  {line}" for line in capture.rollback.splitlines()),
        f"The rest of this plan is for the alternative, an adoption: {sequence_guide}",
    ]


def _question_lines(table_plan: Plan) -> list[str]:
    if not table_plan.guesses:
        return table_plan.questions
    advice = "Answer the question of each line that is marked as a guess, and correct the line if it is wrong."
    return [advice, *table_plan.questions]


def _grant_lines(table_plan: Plan, *, is_one_of_several: bool) -> list[str]:
    lines = [grant for grant in table_plan.grants if grant not in table_plan.trigger]
    if table_plan.trigger:
        arguments = [table_plan.table] if is_one_of_several else []
        command = shlex.join(["relay", "adopt", "plan", *arguments, "--sql"])
        lines.append(
            f"-- The rollout also needs a trigger. Once relay.toml is complete, this prints all of it: {command}"
        )
    return lines


def _staying_lines(table_plan: Plan) -> list[str]:
    if not table_plan.skipped:
        return []
    hint = f'If existing workers will keep running these, set native_workers = "remain" in [adopt.{table_plan.name}].'
    return [*map(skipped_line, table_plan.skipped), hint]


def _change_lines(table_plan: Plan) -> list[str]:
    lines = list(table_plan.changes)
    if table_plan.queues:
        lines.append(f"The new workers must listen to these queues: {', '.join(table_plan.queues)}.")
    return lines


def _bridge_lines(table_plan: Plan) -> list[str]:
    if not _is_draft(table_plan):
        return []
    init = shlex.join(["relay", "init", "--table", table_plan.table])
    return [f"To bridge the table permanently instead, without a cut-over, run: {init} --sidekiq URL (or --kafka HOST)"]


def _print_plan(table_plan: Plan, *, is_one_of_several: bool) -> None:
    version = "" if table_plan.version is None else f", schema version {table_plan.version}"
    waiting = "" if table_plan.waiting is None else f": {counted(table_plan.waiting, 'job')} waiting"
    click.echo(one_line(f"{table_plan.title} in {table_plan.table}{version}{waiting}"))
    unsent = table_plan.unsent_columns or table_plan.left_behind
    sections = {
        "Read this first": [table_plan.warning] if table_plan.warning else [],
        "Problem": [table_plan.problem] if table_plan.problem else [],
        "Already configured": table_plan.existing,
        "Order of events": _capture_lines(table_plan),
        "Add to relay.toml": table_plan.configuration.splitlines(),
        "Check": _question_lines(table_plan),
        "Columns that are not sent": [", ".join(unsent)] if unsent else [],
        "Create, so that polls do not read the whole table": table_plan.indexes,
        "After relay migrate, grant": _grant_lines(table_plan, is_one_of_several=is_one_of_several),
        "Jobs that will stay": _staying_lines(table_plan),
        "Not known": table_plan.unknown,
        "What changes for the application": _change_lines(table_plan),
        "Next": table_plan.commands,
        "Alternative": _bridge_lines(table_plan),
    }
    for title, lines in sections.items():
        if lines:
            click.echo("\n".join([f"\n{title}:", *(f"  {shown(line)}".rstrip() for line in lines)]))
    click.echo()
