"""Finds the adoptions that an apply introduces, and of which relays would take all rows at once."""

from collections.abc import Iterator

from relay.admin.apply_plan import Difference
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import Settings
from relay.database.connection import Database


def new_without_cutover(database: Database, settings: Settings, changes: Difference) -> Iterator[AdoptionSettings]:
    """Yield the adoptions that are new, or that have lost the section of an unfinished cut-over."""
    for adoption in settings.adopt.values():
        if adoption.cutover is not None:
            continue
        parameters = {"table": ".".join(adoption.adapter.table), "adoption": adoption.name}
        ((was_read, had_cutover),) = database.query(statement("admin/source_tables/adoption_history"), parameters)
        if had_cutover or not (was_read or _was_applied(adoption, settings, changes)):
            yield adoption


def _was_applied(adoption: AdoptionSettings, settings: Settings, changes: Difference) -> bool:
    """Return whether the database has a sink that only this adoption feeds. An apply stores no adoption itself."""
    fed_sinks = [other.sink for other in settings.adopt.values()]
    fed_sinks += [route.sink for route in settings.routes]
    has_own_sink = adoption.sink is not None and fed_sinks.count(adoption.sink) == 1
    new_sinks = [new.name for old, new in changes.sinks if new and not old]
    return has_own_sink and adoption.sink not in new_sinks
