"""Creates and upgrades the schema on one of Django's connections. Like `relay migrate`, it does not stall writers."""

import sys
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import Any, Final

from django.db import OperationalError, connections, transaction
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from relay.basics.statements import statement
from relay.database import concurrent
from relay.database.migrations import missing, script
from relay.django.senders import is_switched_off
from relay.errors import ActionRequired
from relay.write.connections import has_outbox
from relay.write.migrate import migrate

LOCK_ATTEMPTS: Final = 20
PAUSE_S: Final = 3.0
"""Seconds between two attempts to get the locks. Writers go on meanwhile."""
LOCK_ERRORS: Final = ("55P03", "40P01")
"""The SQLSTATEs of a lock timeout and of a deadlock."""


def query(connection: Any, sql: str, parameters: dict[str, Any] | None = None) -> list[tuple[Any, ...]]:
    """Run a statement on one of Django's connections, and return its rows."""
    with connection.cursor() as cursor:
        cursor.execute(sql, parameters)
        return list(cursor.fetchall()) if cursor.description else []


def upgrade(connection: Any) -> None:
    """Apply the missing migrations in one short transaction, and then build their indexes concurrently.

    Inside an open transaction, as in a `TestCase`, the whole upgrade is part of that transaction.

    Raises:
        ActionRequired: other transactions kept their locks for a minute, or another role owns the schema.
        SchemaMismatch: the database is newer than this release, and not compatible.
    """
    if is_switched_off() and not any(query(connection, statement("django/django/schema_state"))[0]):
        return  # A disabled outbox must not fail `migrate`. `upgrade_early` creates the schema once it is enabled.
    if not connection.get_autocommit():
        migrate(connection)
        return
    # `retry_for_locks` needs tenacity and psycopg 3, which a project that only writes may not have.
    for attempts_left in reversed(range(LOCK_ATTEMPTS)):
        try:
            _apply_missing(connection)
            break
        except OperationalError as error:
            # psycopg and psycopg2 both have `diag`.
            if getattr(getattr(error.__cause__, "diag", None), "sqlstate", None) not in LOCK_ERRORS:
                raise
            if not attempts_left:
                raise ActionRequired(
                    'other transactions keep their locks on the schema "relay", so it was not changed; '
                    "this command names them: python manage.py relay migrate"
                ) from error
            _notice('waiting for locks on the schema "relay"')
            time.sleep(PAUSE_S)
    with connection.wrap_database_errors:
        concurrent.finish(connection.connection, partial(_query_on_new_connection, connection), _notice)


def _query_on_new_connection(connection: Any, sql: str) -> list[tuple[Any, ...]]:
    with closing(connection.copy()) as new_connection:
        return query(new_connection, sql)


def has_migrations() -> bool:
    """Return whether Django's `migrate` looks after the schema, which `MIGRATION_MODULES` can turn off."""
    return MigrationLoader.migrations_module("relay")[0] is not None


def upgrade_early(using: str, plan: Sequence[tuple[Any, bool]], **_: Any) -> None:
    """Receive `pre_migrate`. Upgrade now if the app's migrations would come too late, or not at all.

    A data migration may enqueue a task without declaring a dependency on this app. And if the schema was dropped,
    Django still regards the app's migrations as applied.
    """
    connection = connections[using]
    if not has_outbox(connection) or any(backwards for _, backwards in plan):
        return
    if {migration.app_label for migration, _ in plan} > {"relay"} or _was_dropped(connection):
        upgrade(connection)


def _was_dropped(connection: Any) -> bool:
    if is_switched_off() or not has_migrations() or query(connection, statement("django/django/schema_state"))[0][0]:
        return False
    return any(app == "relay" for app, _ in MigrationRecorder(connection).applied_migrations())


def _notice(text: str) -> None:
    sys.stderr.write(f"\n    {text}")  # Django has begun a line, which it ends with "OK".
    sys.stderr.flush()


def _apply_missing(connection: Any) -> None:
    def run(sql: str) -> list[tuple[Any, ...]]:
        return query(connection, sql)

    if missing(run):
        with transaction.atomic(using=connection.alias):
            run(statement("database/migrate/lock_migrations"))
            # Another session may have applied the migrations while this session waited for the lock.
            if migrations := missing(run):
                run(script(migrations, concurrently=True))
                for (report,) in run(statement("database/migrate/reports")):
                    _notice(report)
