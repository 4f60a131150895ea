"""Reads which service owns each sink, schedule and adoption.

A service is the value of a file's `service` key. None stands for the files without that key, which form one service.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Literal, LiteralString, NamedTuple

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.errors import ActionRequired

if TYPE_CHECKING:
    from relay.config.adoptions import AdoptionSettings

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


def read_owners(query: Query, service: str | None, *, with_schedules: bool = True) -> Owners:
    """Return the service of each name. Empty if neither the database nor the caller's `service` is a named one."""
    sinks = list(query(statement("admin/services/sinks")))
    if not (service or any(owner for _, owner in sinks)):
        return {}
    owners = {OwnedName("sink", name): owner for name, owner in sinks}
    owners |= {OwnedName("adoption", name): owner for name, owner, _ in read_adoptions(query, service)}
    if with_schedules:
        owners |= {OwnedName("schedule", name): owner for name, owner in query(statement("admin/services/schedules"))}
    return owners


def read_adoptions(query: Query, service: str | None) -> Iterable[tuple[Any, ...]]:
    """Return each adoption's name and service, and whether a cut-over or a watched table uses the name.

    A caller without a `service` gets only those of named services, because all others are its own.
    """
    return query(statement("admin/services/adoptions" if service else "admin/services/named_adoptions"))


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


def claim_adoption(database: Database, service: str | None, adoption: AdoptionSettings) -> None:
    """Record that an adoption is `service`'s, because it can run without having been applied.

    Raises:
        NameTaken: the adoption or its sink belongs to another service.
        ActionRequired: another service reads its table.
    """
    owners = read_owners(database.query, service, with_schedules=False)
    own_name = OwnedName("adoption", adoption.name)
    names = [own_name, OwnedName("sink", adoption.sink)] if adoption.sink else [own_name]
    if foreign := {owned: owners[owned] for owned in names if owners.get(owned, service) != service}:
        raise NameTaken(foreign)
    if service and own_name not in owners:
        params = {"name": adoption.name, "service": service}
        ((owner,),) = database.query(statement("admin/services/claim_adoption"), params)
        if owner != service:
            raise NameTaken({own_name: owner})
    check_table(database, service, adoption, owners)


def check_table(database: Database, service: str | None, adoption: AdoptionSettings, owners: Owners) -> None:
    """Raise `ActionRequired` if the adoption would begin to read a table that another service reads.

    Adoptions that have both read a table go on, also if a hand-over has separated them.
    """
    table = ".".join(adoption.adapter.table)
    readers = _readers_of(database, table) if owners else []
    if adoption.name in readers:
        return
    for reader in readers:
        owner = owners.get(OwnedName("adoption", reader))
        if owner != service:
            raise ActionRequired(
                f"{table} belongs to {describe_service(owner)}, which reads it with [adopt.{reader}]. Each service "
                f"would get only some of its rows. Correct the table of [adopt.{adoption.name}]. To hand the table "
                f"over, {SEE_SERVICES}"
            )


def _readers_of(database: Database, table: str) -> list[str]:
    with suppress(ActionRequired):  # Manual grants may not cover relay.source_tables, and rows must move regardless.
        return [name for (name,) in database.query(statement("admin/services/readers"), {"table": table})]
    return []
