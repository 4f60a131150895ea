"""Reads which service owns each sink, schedule and adoption.

A service is the value of a file's `service` key. None stands for the files without that key, which form one service.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal, LiteralString, NamedTuple

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.errors import ActionRequired

Query = Callable[[LiteralString], Iterable[tuple[Any, ...]]]

SEE_SERVICES: Final = "see: relay docs services"
NAME_CONFLICT_REMEDY: Final = (
    f"Correct this file's service, or choose another name. To hand a name over, or to name your service, {SEE_SERVICES}"
)
"""It does not name the option for a hand-over, because that stops the other service."""


class OwnedName(NamedTuple):
    """A name that belongs to one service."""

    type: Literal["sink", "schedule", "adoption"]
    name: str


Owners = Mapping[OwnedName, str | None]


class AdoptionRow(NamedTuple):
    """An adoption's name and its service."""

    name: str
    service: str | None

    @property
    def key(self) -> tuple[Any, ...]:
        return (self.name,)


def read_owners(query: Query, service: str | None) -> Owners:
    """Return the service of each name. Empty if neither the database nor the caller's `service` is a named one."""
    sinks = list(query(statement("admin/services/sinks")))
    if not (service or any(owner for _, owner in sinks)):
        return {}
    owners = {OwnedName("sink", name): owner for name, owner in sinks}
    owners |= {OwnedName("schedule", name): owner for name, owner in query(statement("admin/services/schedules"))}
    owners |= {OwnedName("adoption", name): owner for name, owner, _ in read_adoptions(query, service)}
    return owners


def read_adoptions(query: Query, service: str | None) -> list[tuple[Any, ...]]:
    """Return each adoption's name and service, and whether a cut-over or a watched table uses the name.

    A role with manual grants may not be allowed to read them. Unless the caller's `service` is a named one, there are
    then none, because another team's choice of a name must not stop this team's relays.
    """
    ((may_read,),) = query(statement("admin/services/may_read_adoptions"))
    return list(query(statement("admin/services/adoptions"))) if service or may_read else []


def describe_service(service: str | None) -> str:
    return f'the service "{service}"' if service else "the configuration without a service name"


def describe_owners(owners: Owners) -> str:
    """Return a clause for each name, which says whose it is."""
    return "; ".join(
        f'{owned.type} "{owned.name}" belongs to {describe_service(service)}' for owned, service in owners.items()
    )


class NameTaken(ActionRequired):
    """The configuration has names that belong to another service."""

    def __init__(self, owners: Owners) -> None:
        super().__init__(f"{describe_owners(owners)}. {NAME_CONFLICT_REMEDY}")


def claim_adoption(database: Database, service: str | None, name: str, sink: str | None) -> None:
    """Record that an adoption is `service`'s, because it can run without having been applied.

    Raises:
        NameTaken: the adoption or its sink belongs to another service.
    """
    owners = read_owners(database.query, service)
    adoption = OwnedName("adoption", name)
    names = [adoption, OwnedName("sink", sink)] if sink else [adoption]
    if foreign := {owned: owners[owned] for owned in names if owners.get(owned, service) != service}:
        raise NameTaken(foreign)
    if service and adoption not in owners:
        ((owner,),) = database.query(statement("admin/services/claim_adoption"), {"name": name, "service": service})
        if owner != service:
            raise NameTaken({adoption: owner})
