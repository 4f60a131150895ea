"""The setup of the database, as `relay init --table`, `relay apply --setup` and `relay run --setup` run it."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, Final

import click

from relay.admin.audit import acting
from relay.adopt.bridge.install import OwnerNeeded, Setup, gets_bridge_steps, needs_migration, owner_script
from relay.commands import Globals
from relay.commands.connection import MIGRATION_TIMEOUT_S, open_database
from relay.commands.init.backups import accepted_by_variable, set_up_backups
from relay.commands.output import print_notice
from relay.config.load import load
from relay.config.settings import BaseSettings, Settings
from relay.database import schema
from relay.database.connection import Database
from relay.database.locks import NoticeCallback
from relay.errors import RUN_SETUP, RelayError
from relay.runtime.log import log

RETRY_INTERVAL_S: Final = 30.0
"""Seconds between a running relay's attempts to prepare a table that is missing, or does not fit its settings."""


def connector(settings: BaseSettings) -> Callable[[], Database]:
    return partial(open_database, settings, name="relay setup", timeout=MIGRATION_TIMEOUT_S)


def migrate_for_apply(settings: Settings) -> None:
    with closing(open_database(settings, name="relay setup", timeout=MIGRATION_TIMEOUT_S, needs="owner")) as database:
        schema.migrate(database, on_notice=print_notice)


def set_up_tables(options: Globals, settings: Settings) -> dict[str, Any]:
    """Prepare the adopted tables, and return what is left as JSON fields. One table must not fail a deployment."""
    with setup_database(options, settings) as database:
        setup = Setup(database, settings, [*settings.adopt.values()], print_notice)
        setup.grant()
        setup.finish(connector(settings), is_patient=False)
        return {
            "owner_sql": report_remaining(setup),
            "table_problems": setup.problems,
            "backup_grants": set_up_backups(database, settings, accepted_by_variable(), print_notice),
        }


def set_up_for_delivery(options: Globals, on_notice: NoticeCallback) -> Setup:
    """Take the steps without which nothing is delivered, and return the setup that can take the others."""
    settings = load(options.config, os.environ, brokers=False, stored=True, all_adoptions=False)
    with setup_database(options, settings) as database:
        setup = Setup(database, settings, [*settings.adopt.values()], on_notice)
        setup.policy_adoptions = [
            adoption.name for adoption in setup.adoptions if gets_bridge_steps(database, adoption)
        ]
        setup.install_schema()
        setup.grant()
        set_up_backups(database, settings, accepted_by_variable(), on_notice)
        setup.add_sinks()
    return setup


def set_up_for_run(options: Globals, *, retries: bool) -> threading.Thread:
    """Take the steps that delivery needs, and return the thread that takes the others.

    Args:
        retries: that thread waits for long transactions and for missing tables.
    """
    setup = set_up_for_delivery(options, _log_notice)
    thread = threading.Thread(target=_finish, args=(setup, retries), name="setup", daemon=True)
    thread.start()
    return thread


def _finish(setup: Setup, retries: bool) -> None:
    while setup.adoptions:
        try:
            with closing(setup.database), acting("relay run", {}):
                setup.grant()
                setup.finish(connector(setup.settings), is_patient=retries)
                report_remaining(setup)
            setup.adoptions = [adoption for adoption in setup.adoptions if adoption.name in setup.problems]
        except RelayError as error:
            _log_notice(f"Warning: {error}")
        if not retries:
            return
        time.sleep(RETRY_INTERVAL_S)


def _log_notice(text: str) -> None:
    if "Warning: " in text:
        log.warning("setup", code="setup_progress", reason=text.strip().removeprefix("Warning: "))
    else:
        log.info("setup", code="setup_progress", reason=text.strip())


def warn_of_missing_steps(options: Globals, database: Database) -> None:
    """Name what the adopted tables lack, for a command that does not change them."""
    with suppress(RelayError):  # Other checks report an invalid configuration.
        settings = options.settings(brokers=False)
        setup = Setup(database, settings, [*settings.adopt.values()], print_notice)
        missing_steps = [step.sql for step in setup.remaining_steps()]
        if missing_steps:
            print_notice("\n  ".join([f"Warning: these steps are missing; {RUN_SETUP}", *missing_steps]))


@contextmanager
def setup_database(options: Globals, settings: BaseSettings) -> Iterator[Database]:
    """Open the database, whose schema need not exist. If privileges are missing, print the SQL for the owner."""
    command = click.get_current_context().command_path
    database = connector(settings)()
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


def report_remaining(setup: Setup) -> str:
    """Report the tables that were not prepared, and the steps that are left. Return those steps as a script."""
    steps = setup.remaining_steps()
    script = owner_script(steps)
    for problem in setup.problems.values():
        setup.on_notice(f"Warning: {problem}. Correct that, and then, {RUN_SETUP}")
    if any(step.is_grant for step in steps):
        setup.on_notice(f"\nWarning: rows may not move until the table's owner runs:\n\n{script}\n")
    elif steps:
        setup.on_notice(f"\nThe bridge works, but it is slower until the table's owner runs:\n\n{script}\n")
    return script
