"""Finds ordered sinks that share their consumer group with the relays of another database.

A failed job waits in the outbox of the relay that ran it. Relays of another database cannot see it there, and run the
later jobs of its key. A group member is foreign if it has not registered in this database. An id for the database
would not do: a copy inherits a stored id, and a failover or an upgrade changes a derived one.
"""

from collections.abc import Collection
from contextlib import closing, suppress

from relay.basics.statements import statement
from relay.config.consume import open_source, source_name
from relay.config.load import reload_sink
from relay.config.settings import BaseSettings
from relay.database.connection import Database
from relay.python_jobs.lags import TIMEOUT_S, ask_concurrently


def shared_groups(
    database: Database, settings: BaseSettings, sinks: Collection[str], timeout_s: float = TIMEOUT_S
) -> dict[str, str | None]:
    """Return a description for each of `sinks` whose group is shared, and None for each that could not be checked."""
    if not (consuming_sinks := {name for name in sinks if source_name(settings.sources, name)}):
        return {}
    names = [
        name
        for (name,) in database.query(statement("python_jobs/consuming/ordered_consumers"))
        if name in consuming_sinks
    ]
    # Read the registrations before and after, because a relay may stop or start in between.
    registered_ids = _registered_relay_ids(database)
    members = _read_group_members(settings, names, timeout_s)
    registered_ids |= _registered_relay_ids(database)
    problems: dict[str, str | None] = dict.fromkeys(name for name in names if name not in members)
    for name, relay_ids in members.items():
        if foreign_ids := sorted(relay_ids - registered_ids):
            problems[name] = (
                "its consumer group is shared with another database, so jobs can run out of order. "
                f"The names of that database's relays end in: {', '.join(foreign_ids)}"
            )
    return problems


def shared_group_problems(database: Database, settings: BaseSettings, sinks: Collection[str]) -> list[str]:
    """Return the lines for `relay status --check`, which reports an unreachable broker through its lag."""
    problems = shared_groups(database, settings, sinks)
    return [f'sink "{name}": {text}; see: relay docs consumer_group_shared' for name, text in problems.items() if text]


def _registered_relay_ids(database: Database) -> set[str]:
    return {relay_id for (relay_id,) in database.query(statement("python_jobs/consuming/relay_ids"))}


def _read_group_members(settings: BaseSettings, sinks: Collection[str], timeout_s: float) -> dict[str, set[str]]:
    """Return the ids of the relays in each sink's group. A sink is missing if its broker has not answered."""
    members = {}

    def ask(name: str) -> None:
        with suppress(Exception), closing(open_source(reload_sink(settings, name))) as source:
            members[name] = set(source.relay_ids())

    ask_concurrently(ask, sinks, timeout_s)
    return dict(members)
