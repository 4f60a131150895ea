"""Chooses the service of the file that `relay init` writes."""

from contextlib import suppress
from typing import NamedTuple

from relay.admin.ownership import SEE_SERVICES, OwnedName, Owners, describe_service, read_owners
from relay.adopt.bridge.config_file import ConfigFile
from relay.adopt.bridge.names import names_of_table, read_known_names
from relay.adopt.planning.plan import Relation
from relay.config.settings import BaseSettings
from relay.database.connection import Database
from relay.errors import SchemaMismatch, UsageError


class ServiceChoice(NamedTuple):
    service: str | None
    other_names: list[str]
    """The sinks and adoptions of another configuration, if the user may still choose a service because of them."""


def choose_service(
    database: Database, file: ConfigFile, settings: BaseSettings, table: Relation, requested: str | None
) -> ServiceChoice:
    """Return the service from `--service` or the file, or else the one that has bridged the table before.

    Raises:
        UsageError: the table or the file's sinks belong to another service. Only `relay apply` hands them over.
    """
    if requested and settings.service not in (None, requested):
        origin = settings.sources.origin(("service",))
        raise UsageError(f'--service differs from "{settings.service}" ({origin}); to rename it, {SEE_SERVICES}')
    service = requested or settings.service
    owners = read_all_owners(database)
    table_names = [name for name in names_of_table(database, file, table) if name in owners]
    applied_sinks = [name for name in (OwnedName("sink", sink) for sink in settings.sink_names) if name in owners]
    if table_names and not (service or settings.sink_names):
        service = owners[table_names[0]]
    for names, subject in ((table_names, ".".join(table)), (applied_sinks, f"a sink of {file.path}")):
        for name in names:
            if owners[name] != service:
                raise UsageError(
                    f'{subject} belongs to {describe_service(owners[name])}, with {name.type} "{name.name}". Use that '
                    f"configuration. To hand it over to {describe_service(service)}, {SEE_SERVICES}"
                )
    if service or table_names or applied_sinks:
        return ServiceChoice(service, [])
    return ServiceChoice(None, sorted({name.name for name in owners if name.type != "schedule"}))


def read_all_owners(database: Database) -> Owners:
    """Return the service of each name, even if no service is named, or the schema is older or missing."""
    known = read_known_names(database, "")
    owners: dict[OwnedName, str | None] = {OwnedName("sink", name): None for name in known.sinks}
    owners |= {OwnedName("adoption", name): None for name in known.adoptions if name}
    if known.sinks:
        with suppress(SchemaMismatch):
            owners |= read_owners(database.query, None)
    return owners
