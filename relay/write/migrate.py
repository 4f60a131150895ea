"""Create the schema "relay" from an application's own migrations or test set-up."""

import logging
from typing import Any

from relay.basics.statements import statement
from relay.database.migrations import BLOCKING_WARNING, blocks_writers, missing, script, unfinished
from relay.write.connections import SqlCall, run_sync


def migrate(conn: Any) -> list[str]:
    """Create or upgrade the schema "relay" in the transaction that is open on a connection; nothing is committed.

    If the schema is up to date, the role needs only to read `relay.migrations`. To create the schema, it must own the
    database. To upgrade the schema, it must own the schema.

    Locks are held until the transaction ends, and the call fails if it cannot lock a table within 200 ms.
    An upgrade that builds an index blocks writers for a time that grows with the backlog, and logs a warning.
    `relay migrate` builds such an index without blocking them.

    Args:
        conn: a synchronous connection that `publish` takes. With async SQLAlchemy: `await conn.run_sync(migrate)`.

    Returns:
        The names of the applied migrations, such as `0001_trunk`.

    Raises:
        SchemaMismatch: the database is newer than this release.
        ActionRequired: another role owns the schema, so its code would run with the privileges of this connection.
        NoTransaction: the connection would commit each statement at once.
        UsageError: `conn` is not a supported connection.
    """

    def query(sql: str) -> list[tuple[Any, ...]]:
        return run_sync(conn, [SqlCall(sql, {}, returns_rows=True)])[0]

    migrations = missing(query)
    if migrations:
        query(statement("database/migrate/lock_migrations"))
        # Another session may have applied the migrations while this session waited for the lock.
        migrations = missing(query)
    if blocks_writers(migrations):
        logging.getLogger("relay").warning(BLOCKING_WARNING)
    if migrations or unfinished(query):
        run_sync(conn, [SqlCall(script(migrations), {}, returns_rows=False)])
        for (report,) in query(statement("database/migrate/reports")):
            logging.getLogger("relay").warning("%s", report)
    return [str(migration) for migration in migrations]
