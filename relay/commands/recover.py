"""`relay cutover recover`."""

import click

from relay.commands import Globals
from relay.commands.adoptions import adoption_of
from relay.commands.options import reason
from relay.commands.output import print_result
from relay.errors import CheckFailed, UsageError
from relay.runtime.terminal import counted, one_line


@click.command()
@click.argument("name")
@click.option(
    "--from",
    "sources",
    multiple=True,
    metavar="TABLE",
    help="Also recover the jobs that were reserved from this table. May be repeated.",
)
@click.option(
    "--renamed", multiple=True, metavar="OLD=NEW", help="A column's new name; OLD= if it was dropped. May be repeated."
)
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def recover(options: Globals, name: str, sources: tuple[str, ...], renamed: tuple[str, ...], as_json: bool) -> None:
    """Return reserved jobs to the jobs table.

    The command does not change the rollout percentage, and also works after the cut-over NAME has finished. If the
    table rejects a job, the relay delivers the job instead. If a job stays reserved, the exit code is 3, and the error
    says which option you need.
    """
    from relay.adopt.cutover import recovery, stranded

    for rename in renamed:
        if rename.find("=") < 1:
            raise UsageError(f'--renamed: expected OLD=NEW or OLD=, got "{rename}"')
    names = {old: new for old, _, new in (rename.partition("=") for rename in renamed)}
    with adoption_of(options, name) as (database, adoption, _):
        result = recovery.recover(database, adoption, sources, names)
        faults = stranded.find(database, name, adoption)
    text = f"{counted(result.back, 'job')} went back; sent, as the jobs table refuses them: {result.sent:,}"
    print_result(text, {"adoption": name, **result._asdict()}, as_json=as_json)
    if faults:
        hint = "; if a column was renamed or dropped, say so with --renamed OLD=NEW or --renamed OLD="
        reasons = [
            f"{counted(jobs, 'job')} did not go back: {rejection}{hint}" for rejection, jobs in result.refused.items()
        ]
        raise CheckFailed("\n".join(map(one_line, [*reasons, *(fault.text() for fault in faults)])))
