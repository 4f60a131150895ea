"""The grants for the roles that insert jobs. A cut-over's triggers run as those roles.

The suggested grants cover only the privileges that a trigger needs. None are suggested if they would let a role bypass
its restrictions on the native table. Such a role can still insert jobs, but the trigger ignores them.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import psycopg

from relay.adopt.library import Library
from relay.basics.statements import statement


class MissingPrivileges(NamedTuple):
    """A role that lacks privileges, so that a trigger cannot process the role's jobs."""

    role: str
    grants: list[str]
    """The statements that let the trigger work; empty if there is an `obstacle`."""
    obstacle: str | None
    """The reason why no grant is offered."""

    def warning(self, missed: str) -> str:
        """Return a warning that the role's jobs do not get the feature `missed`, such as "copy", with the reason."""
        explanation = f", because {self.obstacle}" if self.obstacle else f" until you run: {' '.join(self.grants)}"
        return f'jobs of role "{self.role}" get no {missed}{explanation}'

    def worker_warning(self) -> str:
        """Return a warning that the role cannot evaluate the claim condition."""
        return f'a claim with the condition fails for role "{self.role}" until you run: {" ".join(self.grants)}'


def workers_missing_privileges(conn: psycopg.Connection[Any], library: Library) -> list[MissingPrivileges]:
    """Return each role that can claim jobs, and cannot yet evaluate a claim condition. The schema need not exist."""
    params = dict(zip(("schema", "table"), library.table, strict=True))
    return [
        MissingPrivileges(role, grants, None)
        for role, grants in conn.execute(statement("adopt/cutover/producers/workers"), params)
    ]


def roles_missing_privileges(
    conn: psycopg.Connection[Any], library: Library, objects: Sequence[str], on_native: Sequence[str]
) -> list[MissingPrivileges]:
    """Return each role that can insert jobs, and lacks something that a trigger needs.

    Args:
        objects: the tables and views in the schema `relay` that the trigger uses. The schema need not exist.
        on_native: the privileges that a role must already have on all columns of the native table.
    """
    schema, table = library.table
    params = {"schema": schema, "table": table, "objects": list(objects), "on_native": list(on_native)}
    lacking_roles = []
    for role, grants, limited_role, missing_privileges in conn.execute(
        statement("adopt/cutover/producers/missing_grants"), params
    ):
        obstacle = None
        if limited_role is not None:
            inserts = "its inserts" if limited_role == role else f'the inserts of its member "{limited_role}"'
            obstacle = f"row security limits {inserts}"
        elif missing_privileges:
            obstacle = f"it lacks {', '.join(missing_privileges)} on the whole table {schema}.{table}"
        lacking_roles.append(MissingPrivileges(role, [] if obstacle else grants, obstacle))
    return lacking_roles
