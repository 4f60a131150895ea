"""`relay replication`."""

import click

from relay.commands import Globals
from relay.commands.connection import MIGRATION_TIMEOUT_S, database_of
from relay.commands.output import print_notice, print_result


@click.group()
def replication() -> None:
    """Prepare for logical replication of the whole database, as in a blue/green upgrade."""


@replication.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def prepare(options: Globals, as_json: bool) -> None:
    """Prepare the outbox for logical replication.

    The command creates the index that a subscriber needs, and stops relays from changing the schema. Run it on the old
    server, as the schema's owner, before you make the copy. Writers and relays can keep running.
    """
    from relay.admin import replication as replication_admin

    with database_of(options, "relay replication", MIGRATION_TIMEOUT_S, needs="owner") as (database, _):
        replication_admin.prepare(database, print_notice)
    text = (
        "the database can be copied and replicated; after the switch, run on the new server: relay replication finish"
    )
    print_result(text, {"prepared": True}, as_json=as_json)


@replication.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def finish(options: Globals, as_json: bool) -> None:
    """Undo the preparation after replication has ended.

    Run this command as the schema's owner, once the subscription has ended.
    """
    from relay.admin import replication as replication_admin

    with database_of(options, "relay replication", needs="owner") as (database, _):
        replication_admin.finish(database, print_notice)
    print_result("the database is no longer prepared for replication", {"prepared": False}, as_json=as_json)
