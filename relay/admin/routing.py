"""The sinks and routes that `relay apply` has written to the database."""

from typing import NamedTuple

from relay.admin.routes import RouteRow
from relay.basics.statements import statement
from relay.database.connection import Database


class AppliedSink(NamedTuple):
    """A row of `relay.sinks`, with the relays that serve it."""

    name: str
    shards: int
    """The number of shards; 0 if the sink is not ordered."""
    max_attempts: int
    history_seconds: float | None
    """Seconds for which delivered messages are kept; None if none are."""
    paused: str | None
    """The reason for the pause; None if the sink is not paused."""
    resharding: bool
    """True while `relay reshard` is unfinished, which stops deliveries like a pause."""
    relays: int
    """The number of running relays that serve the sink."""


def sinks(database: Database) -> list[AppliedSink]:
    """Return all sinks, sorted by name. No messages are counted, so a large backlog does not slow the query."""
    return [AppliedSink(*row) for row in database.query(statement("admin/routing/sinks"))]


def routes(database: Database, *, kind: str | None = None, sink: str | None = None) -> list[RouteRow]:
    """Return the routes whose pattern matches the message kind `kind`, and that lead to `sink`. None means any."""
    return [RouteRow(*row) for row in database.query(statement("admin/routing/routes"), {"kind": kind, "sink": sink})]


def may_read_routes(database: Database) -> bool:
    """Return whether the schema is there, and this role may call `routes`. `relay_writer` may not."""
    return bool(database.query(statement("admin/routing/may_read_routes")))
