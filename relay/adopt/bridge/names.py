"""Chooses the names of a new adoption and its sink."""

import shlex
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from relay.admin.ownership import OwnedName, Owners
from relay.adopt.bridge.config_file import ConfigFile
from relay.adopt.planning.plan import Planner, Relation
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.errors import ActionRequired, UsageError


class FormerSink(NamedTuple):
    """A sink that the table has fed, and that nothing serves any more. It may still have the table's messages."""

    name: str
    is_ordered: bool
    paused_reason: str | None
    """None if the sink is not paused."""


class Names(NamedTuple):
    adoption: str
    new_sink: str
    former_sink: FormerSink | None
    unconfigured: list[str]
    """The database's other sinks and adoptions of the file's service, which the file lacks."""

    def sink(self, settings: Mapping[str, Any]) -> str:
        """Return the name for a sink with these settings. It cannot be the former one if they state another order."""
        if self.former_sink and settings.get("order") in (None, "key" if self.former_sink.is_ordered else "none"):
            return self.former_sink.name
        return self.new_sink


class KnownNames(NamedTuple):
    sinks: list[str]
    adoptions: list[str]
    previous_adoption: str | None
    """The adoption with which a relay has read the table before."""


def choose_names(
    database: Database, planner: Planner, file: ConfigFile, table: Relation, owners: Owners, *, force: bool
) -> Names:
    """Return the names for a new adoption of `table`. Raises `UsageError` if the table must not get one."""
    qualified_name = ".".join(table)
    known = read_known_names(database, qualified_name)
    if known.previous_adoption and not force:
        raise UsageError(
            f"a relay has read {qualified_name} with [adopt.{known.previous_adoption}], which {file.path} lacks. "
            "Use that configuration, because a new draft could differ. To start again, run: "
            f"relay adopt forget {shlex.quote(qualified_name)}"
        )
    previous_name = known.previous_adoption or file.former_name(table)
    former_sink = _former_sink(database, planner, qualified_name) if known.sinks else None
    # The relays of another configuration would deliver a sink of the same name to their own broker.
    other_sinks = set(known.sinks)
    if former_sink:
        other_sinks.discard(former_sink.name)
    foreign_names = {
        owned.name for owned, owner in owners.items() if owner != file.service and owned.type != "schedule"
    }
    other_names = {*other_sinks, *known.adoptions, *foreign_names}
    unconfigured = sorted(name for name in other_names - foreign_names - {previous_name} if _is_free(planner, name))
    if previous_name:
        return Names(previous_name, previous_name, former_sink, unconfigured)
    stem = qualified_name.removeprefix("public.").replace(".", "-")
    adoption = planner.free_name(stem, other_names)
    new_sink = planner.free_name(stem, [*known.sinks, *other_names])
    return Names(adoption, new_sink, former_sink, unconfigured)


def names_of_table(database: Database, file: ConfigFile, table: Relation) -> list[OwnedName]:
    """Return the adoption and the sink with which the table has been bridged before, as far as they are known."""
    qualified_name = ".".join(table)
    known = read_known_names(database, qualified_name)
    names = []
    if adoption := known.previous_adoption or file.former_name(table):
        names.append(OwnedName("adoption", adoption))
    if known.sinks:
        names += [OwnedName("sink", sink.name) for sink in _former_sinks(database, qualified_name)]
    return names


def read_known_names(database: Database, table_name: str) -> KnownNames:
    with suppress(ActionRequired):  # The schema need not exist yet.
        (row,) = database.query(statement("adopt/bridge/known"), {"table": table_name})
        return KnownNames(*row)
    return KnownNames(sinks=[], adoptions=[], previous_adoption=None)


def _former_sink(database: Database, planner: Planner, table_name: str) -> FormerSink | None:
    return next((sink for sink in _former_sinks(database, table_name) if _is_free(planner, sink.name)), None)


def _former_sinks(database: Database, table_name: str) -> list[FormerSink]:
    with suppress(ActionRequired):  # The schema need not exist yet, and this role need not have access to it.
        return [
            FormerSink(*row) for row in database.query(statement("adopt/bridge/former_sink"), {"table": table_name})
        ]
    return []


def _is_free(planner: Planner, name: str) -> bool:
    return planner.free_name(name) == name
