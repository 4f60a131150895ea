"""The database connection of a command, and checks of the sink names that it was given."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

import click

from relay.basics.statements import statement
from relay.commands import Globals
from relay.commands.options import REASON
from relay.commands.output import print_notice
from relay.config.key_paths import nearest
from relay.errors import UsageError
from relay.runtime.terminal import shown

if TYPE_CHECKING:
    from relay.config.settings import BaseSettings
    from relay.database.connection import Database
    from relay.database.failures import Role

MIGRATION_TIMEOUT_S = 24 * 3600.0
"""The statement timeout in seconds. An index on a large table takes long; keepalives still detect a lost connection."""
SCAN_TIMEOUT_S = 600.0
"""The statement timeout in seconds for commands that may scan millions of pending messages."""

FIND_ROWS = (
    "Query the table for them. To find a message by its row's id, run: relay messages list --header native_id=ID"
)

UNAUDITED = ("yes", "as_json", "reason")
"""The command options that the audit log leaves out of its column `filter`, because they select nothing."""


def open_database(
    settings: BaseSettings, *, name: str, timeout: float | None = None, needs: Role = "relay_worker"
) -> Database:
    """Return the configured database. It connects on first use.

    Args:
        name: the application name in `pg_stat_activity`.
        timeout: seconds that one statement may take; default: as configured.
        needs: the role whose privileges are needed; a permission error names it.
    """
    # Imported here because loading psycopg would slow `--help` down.
    from relay.commands.slow_statements import TimedDatabase
    from relay.database.connection import Database

    database_class = TimedDatabase if sys.stderr.isatty() else Database
    return database_class(
        settings.database_url,
        timeout=timeout or settings.database.timeout,
        name=name,
        pooled=settings.database.listen_url is not None,
        brief=True,
        needs=needs,
        origin=settings.database_origin(),
    )


@contextmanager
def database_of(
    options: Globals, name: str, timeout: float | None = None, *, needs: Role = "relay_worker"
) -> Iterator[tuple[Database, BaseSettings]]:
    """Open the database for one command and check its schema version. Yields the database and the base settings.

    Inside the block, `audit.record` logs changes under the current command, its options and its `--reason`.

    Args:
        name: the application name in `pg_stat_activity`.
        timeout: seconds that one statement may take; default: as configured.
        needs: as in `open_database`.

    Raises:
        SchemaMismatch: the schema is missing, or its version does not suit this release.
    """
    from relay.admin.audit import acting
    from relay.database.schema import check_version

    settings = options.base()
    with closing(open_database(settings, name=name, timeout=timeout, needs=needs)) as database:
        check_version(database, has_adoptions=bool(settings.sources.at("adopt")))
        context = click.get_current_context()
        option_names = {param.name: param.opts[0].lstrip("-") for param in context.command.params}
        audited_options = {
            option_names[key]: value
            for key, value in context.params.items()
            if key not in UNAUDITED and _is_given(value)
        }
        with acting(context.command_path, audited_options, context.meta.get(REASON)):
            yield database, settings


def _is_given(value: Any) -> bool:
    return value is not None and value is not False and value != ()


def applied_sinks(database: Database) -> list[str]:
    """Return the names of the sinks that `relay apply` has written to the database."""
    return [name for name, *_ in database.query(statement("admin/apply/configured_sinks"))]


def unknown_sink(database: Database, sink: str) -> UsageError:
    """Return the error for a sink that is not in the database. It suggests the most similar name."""
    suggestion = nearest(sink, applied_sinks(database))
    return UsageError(f'expected a sink that "relay apply" has written ({suggestion}), got "{sink}"')


def check_sink(database: Database, sink: str | None) -> None:
    """Raise `UsageError` if `sink` is given and is not in the database."""
    if sink is not None and sink not in applied_sinks(database):
        raise unknown_sink(database, sink)


def warn_if_unknown_sink(database: Database, sink: str | None) -> None:
    """Print a warning if `sink` is given and is not in the database. Writers may name any sink, so this is allowed."""
    from relay.config.settings import UNROUTED

    if sink is not None and sink != UNROUTED and sink not in applied_sinks(database):
        print_notice(f"Warning: {unknown_sink(database, sink)}")


def warn_if_paused(database: Database, sink: str) -> None:
    """Print a warning if `sink` is paused, for a command that has just given it messages to deliver."""
    from relay.admin import routing

    if any(applied_sink.name == sink and applied_sink.paused is not None for applied_sink in routing.sinks(database)):
        print_notice(f'Warning: sink "{sink}" is paused, so they wait: relay resume {sink}')


def warn_of_table_rows(database: Database, sink: str | None, advice: str = FIND_ROWS) -> list[str]:
    """Print a warning if the command misses rows that wait in adopted tables for `sink`. Return those tables."""
    from relay.admin.source_tables import polled_tables

    options: Globals = click.get_current_context().obj
    if tables := polled_tables(database, options.base(warn=False).sources, sink):
        print_notice(f"Warning: this does not include rows that are still in {shown(', '.join(tables))}. {advice}")
    return tables
