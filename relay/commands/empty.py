"""`relay empty`."""

import click

from relay.commands import Globals
from relay.commands.connection import SCAN_TIMEOUT_S, database_of
from relay.commands.options import reason
from relay.commands.output import confirm, print_notice, print_result
from relay.runtime.terminal import shown


@click.command()
@reason()
@click.option("--dry-run", is_flag=True, help="Count the messages and change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def empty(options: Globals, dry_run: bool, yes: bool, as_json: bool) -> None:
    """Delete all messages from a copy of a database, such as a dump of production on staging.

    Run this command as the schema's owner, before you start a relay on the copy. It keeps the sinks, routes, schedules,
    holds and audit log. It also keeps large payloads in S3, because the original database needs them. Source tables are
    listed, but not emptied. Cut-overs get a new ledger id, so that relay verify does not count the deliveries of the
    original database.
    """
    from relay.admin import empty as empty_admin
    from relay.admin.source_tables import tables_with_copies

    with database_of(options, "relay empty", SCAN_TIMEOUT_S, needs="owner") as (database, settings):
        contents = empty_admin.contents(database)
        if tables := tables_with_copies(database, settings.sources):
            print_notice(
                f"Warning: these source tables are not emptied: {shown(', '.join(tables))}. An adoption still sends "
                "their waiting rows. Delete those, or remove the adoption, before you start a relay."
            )
        server = database.connection().info
        description = (
            f"{contents.pending:,} pending, {contents.dead:,} dead and {contents.history:,} delivered messages "
            f'from the database "{contents.database}" on {server.host}:{server.port}'
        )
        if not dry_run:
            if not yes:
                confirm(f"Delete {description}? This cannot be undone.")
            empty_admin.empty(database, contents, print_notice)
    text = f"would delete {description}" if dry_run else f"deleted {description}"
    print_result(text, contents._asdict() | {"dry_run": dry_run, "source_tables": tables}, as_json=as_json)
