"""`relay audit`."""

from __future__ import annotations

import json
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

import click

from relay.commands import Globals
from relay.commands.connection import database_of
from relay.commands.options import moment, single_option
from relay.commands.output import print_json, print_notice
from relay.runtime.terminal import cut, print_table, timestamp

if TYPE_CHECKING:
    from relay.admin.audit import AuditRun

TITLES = ("AT", "ROLE", "USER", "COMMAND", "FILTER", "CHANGED", "REASON")
LONGEST_CELL = 200
"""The maximum length of a table cell, in characters. `--json` prints values in full."""


@click.command()
@single_option("--since", type=moment, metavar="TIME", help="Only changes since: 2h (ago), or 2026-01-31T12:00:00Z.")
@click.option("--limit", type=click.IntRange(1, 10**9), default=100, show_default=True, help="Maximum number of rows.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list.")
@click.pass_obj
def audit(options: Globals, since: timedelta | datetime | None, limit: int, as_json: bool) -> None:
    """Show the audit log, newest first: who ran each command, what it changed, and why."""
    from relay.admin.audit import runs
    from relay.admin.dead import resolve_time

    with database_of(options, "relay audit") as (database, _):
        audit_runs = runs(database, since=resolve_time(database, since), limit=limit + 1)
    if len(audit_runs) > limit:
        del audit_runs[limit:]
        print_notice("there are more: --limit")
    if as_json:
        print_json([{**run._asdict(), "at": run.at.isoformat()} for run in audit_runs])
    elif not audit_runs:
        click.echo("no changes")
    else:
        print_table(TITLES, [[cut(cell, LONGEST_CELL) for cell in _row(run)] for run in audit_runs])


def _row(run: AuditRun) -> tuple[str, ...]:
    user_cells = (run.role, f"{run.os_user}@{run.host}")
    change_cells = (run.command, json.dumps(run.filter, ensure_ascii=False), f"{run.changed:,}")
    return (timestamp(run.at), *user_cells, *change_cells, run.reason or "")
