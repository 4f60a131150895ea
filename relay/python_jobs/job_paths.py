"""The paths on which a configuration's messages reach its local sinks: by a route, or through a consumed broker."""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from relay.config.settings import Route, SinkKeys
from relay.config.sources import Sources
from relay.config.validation import build
from sinks.basics.patterns import matches, overlap
from sinks.contract.sources import Consume
from sinks.local.options import LocalOptions

DESTINATIONS: Final = {"kafka": ("topic", "{kind}"), "redis-stream": ("stream", "{sink}"), "sqs": ("queue", "")}
"""The key that names a message's destination, and its default, for each type of sink that can be consumed."""


class Local(NamedTuple):
    """A local sink's settings."""

    keys: SinkKeys
    options: LocalOptions


class Path(NamedTuple):
    """One path by which a message can reach the local sink `sink`."""

    sink: str
    route: Route | None
    """None if another service writes to the broker."""
    broker: str | None = None
    """The sink that `sink` consumes; None if the route leads to `sink` itself."""

    def __str__(self) -> str:
        if self.broker is None and self.route is not None:
            return f'sink "{self.sink}" by the route "{self.route.kind}"'
        return f'sink "{self.sink}" from the broker of sink "{self.broker}"'


class JobPaths:
    """The valid local sinks and routes of a configuration. Reading them needs no broker's library."""

    def __init__(self, sources: Sources) -> None:
        self.sources = sources
        sources = sources.copy()
        for section in ("sinks", "routes"):
            sources.resolve((section,), needed=False)
        sinks = sources.at("sinks")
        if not isinstance(sinks, dict):
            sinks = {}
        routes = sources.at("routes")
        if not isinstance(routes, list):
            routes = []
        self.tables: dict[str, dict[str, Any]] = {
            name: table for name, table in sinks.items() if isinstance(table, dict)
        }
        """The keys of all sinks, as they are written."""
        self.local: dict[str, Local] = {}
        for name in self.tables:
            if self.type_of(name) == "local":
                keys = build(sources, SinkKeys, ("sinks", name), only=SinkKeys.model_fields)
                options = build(sources, LocalOptions, ("sinks", name), besides=SinkKeys.model_fields)
                if keys and options:
                    self.local[name] = Local(keys, options)
        route_indexes = [index for index, table in enumerate(routes) if isinstance(table, dict)]
        self.routes = [route for index in route_indexes if (route := build(sources, Route, ("routes", index)))]

    def type_of(self, sink: str) -> str:
        return str(self.tables.get(sink, {}).get("type")).strip().lower()

    def of(self, kind: str) -> Iterator[Path]:
        """Yield the paths that a message of this kind may take."""
        routes = [route for route in self.routes if matches(route.kind, kind)]
        for name, (_, options) in self.local.items():
            yield from (Path(name, route) for route in routes if route.sink == name)
            consume = options.consume
            if consume and any(matches(pattern, kind) for pattern in consume.kinds):
                feeding_routes: list[Route | None] = [
                    route for route in routes if self._reads_from(consume, route.sink, kind)
                ]
                yield from (Path(name, route, consume.sink) for route in feeding_routes or [None])

    def are_both_taken(self, path: Path, other_path: Path, kind: str) -> bool:
        """Return whether a single message can take both paths, and so arrives twice."""
        if path.route is None and other_path.route is None:
            consume = self.local[path.sink].options.consume
            other_consume = self.local[other_path.sink].options.consume
            if not (consume and other_consume):
                return False
            if self._broker_identity(consume.sink) != self._broker_identity(other_consume.sink):
                return False
            return any(
                overlap(a, b)
                for a in self._consumed_destinations(consume, kind)
                for b in self._consumed_destinations(other_consume, kind)
            )
        if path.route is None or other_path.route is None:
            return False
        if (path.sink, path.route.sink) == (other_path.sink, other_path.route.sink):
            return False  # Several routes to one sink make one copy.
        return max(path.route.share[0], other_path.route.share[0]) < min(path.route.share[1], other_path.route.share[1])

    def _reads_from(self, consume: Consume, writer: str, kind: str) -> bool:
        if self._broker_identity(consume.sink) != self._broker_identity(writer):
            return False
        return any(
            overlap(name, self._destination_pattern(writer, kind))
            for name in self._consumed_destinations(consume, kind)
        )

    def _consumed_destinations(self, consume: Consume, kind: str) -> tuple[str, ...]:
        return consume.destinations or (self._destination_pattern(consume.sink, kind),)

    def _destination_pattern(self, sink: str, kind: str) -> str:
        """Return a pattern for the topic, stream or queue to which a sink writes a kind."""
        key, default = DESTINATIONS.get(self.type_of(sink), ("", ""))
        template = str(self.tables.get(sink, {}).get(key, default)).replace("{sink}", sink).replace("{kind}", kind)
        return re.sub(r"\{[^{}]*\}", "*", template)

    def _broker_identity(self, sink: str) -> tuple[object, ...]:
        """Return a value that is equal for two sinks on one broker."""
        table = self.tables.get(sink, {})
        client = table.get("client")
        servers = client.get("bootstrap.servers") if isinstance(client, dict) else None
        return self.type_of(sink), table.get("url"), table.get("region"), servers
