"""Finds the roles that back up the database, and the grants without which the schema `relay` makes `pg_dump` fail."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from relay.basics.statements import statement
from relay.database.connection import Database

DISMISSAL: Final = "If it makes no backups, list the roles that do in database.backup_roles, which may be []"


class BackupRole(NamedTuple):
    name: str
    grants: list[str]
    """The statements that are missing."""
    can_dump: bool
    """True if only the tables or sequences that the relay creates later would make a dump fail."""
    may_grant: bool
    """True if the connected role may run the statements."""


def lacking_grants(database: Database, names: Sequence[str] | None) -> list[BackupRole]:
    """Return the backup roles that lack a grant. If `names` is None, the roles are guessed from their privileges."""
    parameters = {"names": None if names is None else list(names)}
    return [BackupRole(*row) for row in database.query(statement("admin/backup_roles/missing_grants"), parameters)]


def unknown_names(database: Database, names: Sequence[str]) -> list[str]:
    return [name for (name,) in database.query(statement("admin/backup_roles/unknown_names"), {"names": list(names)})]


def grant(database: Database, role: BackupRole) -> None:
    with database.transaction() as conn:
        # Concurrent grants on one table fail.
        conn.execute(statement("database/migrate/lock_migrations"))
        for sql in role.grants:
            conn.execute(sql.encode(conn.info.encoding), prepare=False)
