"""The setup of the database that `relay init --table` and `relay run --setup` share."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

import click

from relay.admin.audit import acting
from relay.adopt.bridge.install import OwnerNeeded, Step, configured_bridges, install, needs_migration, owner_script
from relay.commands import Globals
from relay.commands.connection import open_database
from relay.commands.migrate import MIGRATION_TIMEOUT_S
from relay.commands.output import print_notice
from relay.config.settings import BaseSettings
from relay.database.connection import Database


def set_up_all(options: Globals) -> None:
    """Install what the configuration needs, with all of its bridges."""
    settings = options.settings(brokers=False, stored=True)
    with setup_database(options, settings) as database:
        print_remaining(install(database, settings, configured_bridges(settings), print_notice))


@contextmanager
def setup_database(options: Globals, settings: BaseSettings) -> Iterator[Database]:
    """Open the database, whose schema need not exist. If privileges are missing, print the SQL for the owner."""
    command = click.get_current_context().command_path
    database = open_database(settings, name="relay setup", timeout=MIGRATION_TIMEOUT_S)
    # The options stay out of the audit log, because a broker's URL may contain a password.
    with closing(database), acting(command, {}):
        try:
            yield database
        except OwnerNeeded as error:
            script = owner_script(error.steps)
            if needs_migration(database):
                script = (
                    f"-- First run relay migrate as the owner, or the SQL that relay migrate --sql prints.\n{script}"
                )
            print_notice(f"\nRun this as the owner of the database and the table:\n\n{script}\n")
            if options.as_json:
                options.document = {**(options.document or {}), "owner_sql": script}
            raise


def print_remaining(steps: Sequence[Step]) -> None:
    if steps:
        print_notice(f"\nThe bridge works, but it is slower until the table's owner runs:\n\n{owner_script(steps)}\n")
