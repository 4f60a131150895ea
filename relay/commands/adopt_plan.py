"""`relay adopt plan`."""

from __future__ import annotations

from contextlib import closing
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from relay.commands import Globals
from relay.commands.adoptions import skipped_line
from relay.commands.connection import open_database
from relay.commands.output import print_json
from relay.config.key_paths import nearest
from relay.errors import CheckFailed, UsageError
from relay.terminal import counted, one_line, shown

if TYPE_CHECKING:
    from relay.adopt.plan import Plan

STATEMENT_TIMEOUT_S = 900.0
"""The statement timeout in seconds of `plan` and `inventory`, unless `database.timeout` is longer.

One statement reads the whole native table.
"""


@click.command()
@click.argument("library", required=False)
@click.option("--json", "as_json", is_flag=True, help="One JSON document.")
@click.pass_obj
def plan(options: Globals, library: str | None, as_json: bool) -> None:
    """Find the queues of LIBRARY, or of all libraries, and print what a cut-over of each needs. Reads only.

    It prints what the configuration lacks, the grants, the jobs that will stay, what changes for the application, and
    the next commands. Exit code 3 if it finds no queue, or one that it cannot read.
    """
    from relay.adopt.plan import make_plans
    from relay.config.registry import LIBRARIES, installed

    known = sorted(installed(LIBRARIES))
    if library is not None and library not in known:
        raise UsageError(f'expected a library ({nearest(library, known)}), got "{library}"')
    settings = options.base()
    timeout = max(STATEMENT_TIMEOUT_S, settings.database.timeout)
    with closing(open_database(settings, name="relay adopt plan", timeout=timeout)) as database:
        plans = make_plans(database, known if library is None else [library], settings.sources)
    if as_json:
        print_json({"plans": [asdict(one) for one in plans]})
    else:
        for one in plans:
            _print_plan(one)
    if not plans:
        raise CheckFailed(
            f"found no table of {library or 'a known library'} in this database; for a table of your own, see: "
            "relay docs migrating/libraries/table.md"
        )
    if unread := [one.table for one in plans if one.problem]:
        raise CheckFailed(f"the jobs of {', '.join(unread)} could not be read")


def _print_plan(found: Plan) -> None:
    version = "" if found.version is None else f", schema version {found.version}"
    waiting = "" if found.waiting is None else f": {counted(found.waiting, 'job')} waiting"
    click.echo(one_line(f"{found.title} in {found.table}{version}{waiting}"))
    queues = [f"The new workers must listen to these queues: {', '.join(found.queues)}."] if found.queues else []
    remain = [f'If native workers will go on running these, set native_workers = "remain" in [adopt.{found.name}].']
    sections = {
        "Problem": [found.problem] if found.problem else [],
        "Already configured": found.existing,
        "Add to relay.toml": found.configuration.splitlines(),
        "After relay migrate, grant": found.grants,
        "Jobs that will stay": [*map(skipped_line, found.skipped), *(remain if found.skipped else [])],
        "Not known": found.unknown,
        "What changes for the application": [*found.changes, *queues],
        "Next": found.commands,
    }
    for title, lines in sections.items():
        if lines:
            click.echo("\n".join([f"\n{title}:", *(f"  {shown(line)}".rstrip() for line in lines)]))
    click.echo()
