"""Checks that the roles which back up the database can read the schema `relay`."""

from collections.abc import Iterator

from relay.admin.backup_roles import DISMISSAL, lacking_grants, unknown_names
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.doctor.kinds import KINDS
from sinks.doctor import NOT_CHECKED, Finding


def backup_roles(database: Database, settings: Settings) -> Iterator[Finding]:
    names = settings.database.backup_roles
    for name in unknown_names(database, names or ()):
        yield NOT_CHECKED.found(f'the role "{name}" of database.backup_roles: it does not exist')
    for role in lacking_grants(database, names):
        if role.can_dump:
            kind = KINDS["backup_defaults_missing"]
            description = f'pg_dump will fail as the role "{role.name}" once the schema relay gets a new table'
        else:
            kind = KINDS["backup_role_denied"]
            description = f'pg_dump fails as the role "{role.name}", which cannot read all of the schema relay'
        if names is None:
            description += f". {DISMISSAL}"
        yield kind.found(description, " ".join(role.grants))
