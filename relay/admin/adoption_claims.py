"""Gives an adoption's name and its table to one service.

A named service records both when it applies or runs the adoption. The files without a name record nothing, so their
tables are known from `relay.source_tables` and from their running relays.
"""

from relay.admin.ownership import SEE_SERVICES, NameTaken, OwnedName, Owners, describe_service, read_owners
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.errors import ActionRequired


def claim_adoption(database: Database, service: str | None, adoption: AdoptionSettings) -> None:
    """Record that an adoption and its table are `service`'s, because it can run without having been applied.

    Raises:
        NameTaken: the adoption or its sink belongs to another service.
        ActionRequired: its table belongs to another service.
    """
    owners = read_owners(database.query, service, with_schedules=False)
    own_name = OwnedName("adoption", adoption.name)
    names = [own_name, OwnedName("sink", adoption.sink)] if adoption.sink else [own_name]
    if foreign := {owned: owners[owned] for owned in names if owners.get(owned, service) != service}:
        raise NameTaken(foreign)
    if not (service or owners):
        return
    if service and own_name not in owners:
        # The name comes first, so that a refusal of the table fails only this service's checks.
        _record(database, service, adoption.name, table=None)
    readers = _read_readers(database, adoption)
    _check_table(service, adoption, readers, owners)
    if service and not readers.get(adoption.name):
        _record(database, service, adoption.name, _table_of(adoption))


def _record(database: Database, service: str, name: str, table: str | None) -> None:
    params = {"name": name, "service": service, "table": table}
    ((owner,),) = database.query(statement("admin/services/claim_adoption"), params)
    if owner != service:
        raise NameTaken({OwnedName("adoption", name): owner})


def check_tables(database: Database, settings: Settings) -> None:
    """Raise `ActionRequired` if an adoption of the file would begin to read another service's table."""
    owners = read_owners(database.query, settings.service, with_schedules=False) if settings.adopt else {}
    if not owners:
        return
    # After the apply, these are the service's own, if necessary by a hand-over.
    applied_owners = {**owners, **{OwnedName("adoption", name): settings.service for name in settings.adopt}}
    for adoption in settings.adopt.values():
        _check_table(settings.service, adoption, _read_readers(database, adoption), applied_owners)


def record_tables(database: Database, settings: Settings) -> None:
    """After an apply, record the tables of a named service's adoptions, and release those that its file has dropped."""
    if settings.service:
        tables = [_table_of(adoption) for adoption in settings.adopt.values()]
        params = {"service": settings.service, "names": list(settings.adopt), "tables": tables}
        database.run(statement("admin/services/record_tables"), params)


def _table_of(adoption: AdoptionSettings) -> str:
    return ".".join(adoption.adapter.table)


def _read_readers(database: Database, adoption: AdoptionSettings) -> dict[str, bool]:
    """Return the names of all adoptions of this adoption's table, and whether the database has recorded each."""
    return dict(database.query(statement("admin/services/readers"), {"table": _table_of(adoption)}))


def _check_table(service: str | None, adoption: AdoptionSettings, readers: dict[str, bool], owners: Owners) -> None:
    # Two adoptions of one file may share a table, and both keep it when a hand-over separates them.
    if readers.get(adoption.name):
        return
    table = _table_of(adoption)
    for reader in sorted(readers.keys() - {adoption.name}):
        owner = owners.get(OwnedName("adoption", reader))
        if owner != service:
            raise ActionRequired(
                f"{table} belongs to {describe_service(owner)}, with [adopt.{reader}]. Each service would get only "
                f"some of its rows. Correct the table of [adopt.{adoption.name}]. If that service has removed its "
                "adoption, it releases the table with its next apply and with relay adopt forget. To hand an adoption "
                f"over, {SEE_SERVICES}"
            )
