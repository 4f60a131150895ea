"""The rows of `relay.routes`, and the overlaps between the routes of different services."""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from sinks.basics.patterns import covers, overlap


class RouteRow(NamedTuple):
    """A row of `relay.routes`: kinds that match the pattern `kind` go to `sink`, for the buckets `[lo, hi)`."""

    kind: str
    sink: str
    lo: int
    hi: int

    @property
    def key(self) -> tuple[Any, ...]:
        return (self.kind, self.sink, self.lo)

    def overlaps(self, other: RouteRow) -> bool:
        """Return whether some message would take both routes."""
        return max(self.lo, other.lo) < min(self.hi, other.hi) and overlap(self.kind, other.kind)


class Overlap(NamedTuple):
    """A route of the file, and a route of another service that matches some of the same messages."""

    route: RouteRow
    other_route: RouteRow
    other_service: str | None


def new_overlaps(
    old_routes: Collection[RouteRow], new_routes: Collection[RouteRow], other_routes: Mapping[RouteRow, str | None]
) -> list[Overlap]:
    """Return the overlaps with `other_routes` that the change from `old_routes` to `new_routes` creates.

    An overlap is not new if an old route already shared those kinds with the other route. A service can therefore
    narrow a route, or lead it to another sink, whoever has subscribed to its events since.
    """

    def was_shared(route: RouteRow, other: RouteRow) -> bool:
        return any(
            covers(old.kind, route.kind) or covers(old.kind, other.kind) for old in old_routes if old.overlaps(other)
        )

    return [
        Overlap(route, other, service)
        for route in sorted(set(new_routes) - set(old_routes))
        for other, service in other_routes.items()
        if route.overlaps(other) and not was_shared(route, other)
    ]
