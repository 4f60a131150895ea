"""`relay migrate`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING

import click

from relay.basics.statements import statement
from relay.commands import Globals
from relay.commands.connection import MIGRATION_TIMEOUT_S, open_database
from relay.commands.output import print_notice, print_result, print_text
from relay.database import migrations
from relay.errors import CheckFailed, SchemaMismatch, UsageError

if TYPE_CHECKING:
    from relay.database.connection import Database


@click.command()
@click.option("--sql", is_flag=True, help="Print the SQL, for psql or your own migrations. Needs no database.")
@click.option("--after", type=click.IntRange(0), help="With --sql: only migrations after this one.", metavar="VERSION")
@click.option("--check", is_flag=True, help="Change nothing; exit code 3 if a migration is needed.")
@click.option("--beside-debezium", is_flag=True, help="Confirm that Debezium's table.include.list omits relay tables.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def migrate(options: Globals, sql: bool, after: int | None, check: bool, beside_debezium: bool, as_json: bool) -> None:
    """Create or upgrade the schema "relay". It is safe to run repeatedly, and from several processes at once."""
    from relay.database import schema

    if sql and check:
        raise UsageError("expected --sql or --check, got both")
    if sql and beside_debezium:
        raise UsageError("expected --sql or --beside-debezium: run this before the SQL: set relay.beside_debezium = on")
    if after is not None and not sql:
        raise UsageError("expected --sql with --after")
    files = migrations.migrations()
    newest = files[-1].version
    if after is not None and after > newest:
        raise UsageError(f"--after: expected a version up to {newest}, got {after}")
    if sql:
        selected_migrations = [file for file in files if file.version > (after or 0)]
        if migrations.blocks_writers(selected_migrations):
            print_notice(f"Warning: {migrations.BLOCKING_WARNING}")
        print_text("sql", migrations.script(selected_migrations), as_json=as_json)
        return
    settings = options.base()
    database = open_database(settings, name="relay migrate", timeout=MIGRATION_TIMEOUT_S, needs="owner")
    applied: list[str] = []
    with closing(database):
        # Warn first, because Citus can make the migration fail with an error that does not mention Citus.
        for (warning,) in database.query(statement("database/migrate/citus")):
            print_notice(f"Warning: {warning}; see: relay docs operations/scaling.md#citus")
        if check:
            _check(database)
        else:
            applied_migrations = schema.migrate(database, on_notice=print_notice, beside_debezium=beside_debezium)
            applied = [str(migration) for migration in applied_migrations]
            if not as_json:
                _print_applied(applied_migrations)
        version = migrations.installed_version(database.query)
        if settings.sources.at("adopt"):
            from relay.commands.init.setup import warn_of_missing_steps

            warn_of_missing_steps(options, database)
    state = "up to date" if version == newest else f"newer than this release, which knows {newest} and works with it"
    document = {"version": version, "applied": applied, "newer": version > newest}
    print_result(f'schema "relay" is {state}: version {version}', document, as_json=as_json)


def _print_applied(applied_migrations: Sequence[migrations.Migration]) -> None:
    """Print a line for each applied migration, or a single line if the schema is new."""
    if migrations.is_new(applied_migrations):
        click.echo(f"applied {applied_migrations[-1]}, and all before it")
        return
    for migration in applied_migrations:
        click.echo(f"applied {migration}")


def _check(database: Database) -> None:
    from relay.database import schema

    try:
        problems = [f"{migration} is to be applied" for migration in migrations.missing(database.query)]
    except SchemaMismatch as error:
        raise CheckFailed(str(error)) from error
    problems += [f"{step} is not finished" for step in migrations.unfinished(database.query)]
    problems += [f"index {name} was left half-built" for name in schema.invalid_indexes(database)]
    if problems:
        raise CheckFailed(f"{'; '.join(problems)}; run: relay migrate")
