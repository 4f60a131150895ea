"""Tracks which node of a Redis Cluster serves each slot, and routes one sender's calls to that node.

redis-py's own cluster client is not used: it retries by itself, but the relay must know what became of each request.
"""

import itertools
import threading
import time
from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple
from uuid import UUID

from redis.crc import key_slot

from sinks.base import Message, SinkConfig, SinkUnavailable
from sinks.redis.connection import RedisConnection, pool_at, request
from sinks.redis.errors import moved_to
from sinks.redis.url import Address, Location

MAX_REDIRECTS: Final = 3
"""The maximum number of nodes that one call tries while it follows MOVED redirections."""
LAYOUT_TTL_S: Final = 1.0
"""Seconds for which the cluster's slot layout is used before it is read again."""
DEMOTION_S: Final = 3.0
"""For this many seconds after a fail-over, the former primary may not know that it is a replica, and may take over
again."""


def slot_of(key: str) -> int:
    return key_slot(key.encode())


class _AnyHeaders(dict[str, Any]):
    """Fake headers in which every name exists, with `text` as the hash tag of its value."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self._text = text

    def get(self, name: str, default: Any = None) -> str:
        return f"{{{self._text}}}{name}"


def maps_to_one_slot(key_of: Callable[[Message], str], *, per_key: bool) -> bool:
    """Return whether `key_of` maps all messages to Redis keys in the same slot. With `per_key`, only messages with the
    same message key have to share a slot.

    This is tested with sample messages that have nothing in common, or nothing but their key.
    """
    slots = set()
    for number in range(1, 5):
        kind = f"{{{number}}}"
        key = "key" if per_key else f"key-{number}"
        headers = _AnyHeaders(str(number))
        probe = Message(number, kind, key, b"", None, headers, UUID(int=number), attempts=1, created_us=number)
        slots.add(slot_of(key_of(probe)))
    return len(slots) == 1


class Tags(dict[int, str]):
    """Maps each cluster slot to a hash tag that puts a key into that slot, for the keys of fence records.

    The tag is the lowest such number, so all relays choose the same one.
    """

    def __init__(self) -> None:
        super().__init__()
        self._numbers = itertools.count()
        self._lock = threading.Lock()

    def __missing__(self, slot: int) -> str:
        # Computed on demand: finding the tags of all slots takes a tenth of a second.
        with self._lock:
            while slot not in self:
                tag = str(next(self._numbers))
                self.setdefault(slot_of(tag), tag)
        return self[slot]


class SlotRange(NamedTuple):
    """A range of slots with one primary."""

    first: int
    last: int
    owner: Address
    replicas: int
    """The number of replicas that could take over."""


def _parse_ranges(reply: list[Any], queried_node: Address) -> list[SlotRange]:
    """Parse the `CLUSTER SLOTS` reply of the node `queried_node`. The reply leaves out failed replicas."""
    ranges = []
    for first, last, primary, *replicas in reply:
        host, port, *_ = primary
        # A node that does not know its own host name leaves it empty.
        address = (host.decode() if host else queried_node[0], port)
        ranges.append(SlotRange(first, last, address, len(replicas)))
    return sorted(ranges)


def _range_of(slot: int, ranges: list[SlotRange]) -> SlotRange | None:
    index = bisect_right(ranges, slot, key=lambda slot_range: slot_range.first) - 1
    return ranges[index] if index >= 0 and slot <= ranges[index].last else None


class Cluster:
    """The slot layout of a Redis Cluster, and one connection to each node."""

    def __init__(self, location: Location, config: SinkConfig) -> None:
        self._location = location
        self._config = config
        self._connections: dict[Address, RedisConnection] = {}
        self._ranges: list[SlotRange] = []
        self._recent_layouts: deque[tuple[float, list[SlotRange]]] = deque()
        """The slot layouts that were read in the last `DEMOTION_S` seconds, each with the monotonic time of the
        read."""
        self._redirects: dict[int, Address] = {}
        """The owners that MOVED errors have named since the layout was read, by slot."""
        self._read_at = 0.0
        for address in location.addresses:
            self._connection(address)

    def refresh(self, *, force: bool) -> None:
        """Read the slot layout again if it is older than `LAYOUT_TTL_S`, or if `force` is set.

        Raises `SinkUnavailable` if no node reports a working cluster.
        """
        if force or time.monotonic() - self._read_at >= LAYOUT_TTL_S:
            self.read_layout()

    def read_layout(self) -> RedisConnection:
        """Read the slot layout from the first node that reports a working cluster, and return that node's connection.

        Raises `SinkUnavailable` if there is none.
        """
        reason = "no node of the cluster answers"
        now = time.monotonic()
        for address, connection in list(self._connections.items()):
            if time.monotonic() > now + self._config.send_timeout:
                break
            try:
                reply, info = connection.call(request("CLUSTER", "SLOTS"), request("CLUSTER", "INFO"))
            except SinkUnavailable as error:
                reason = error.reason
            else:
                # A partitioned node still lists itself as a primary, so check the cluster's state too. If CLUSTER INFO
                # is denied, trust the layout.
                if not isinstance(info, bytes) or b"cluster_state:fail" not in info:
                    self._store_layout(_parse_ranges(reply, address), now)
                    return connection
                reason = f"{address[0]}:{address[1]} reports CLUSTERDOWN"
            self._connections[address] = self._connections.pop(address)  # Ask this node last next time.
        raise SinkUnavailable(reason, unknown=False)

    def _store_layout(self, ranges: list[SlotRange], now: float) -> None:
        self._read_at = now
        self._ranges = ranges
        self._redirects = {}
        self._recent_layouts.append((now, ranges))
        while self._recent_layouts[0][0] < now - DEMOTION_S:
            self._recent_layouts.popleft()
        for address in self._connections.keys() - self.nodes - set(self._location.addresses):
            self._connections.pop(address).drop()

    def owner(self, slot: int) -> Address | None:
        """Return the last known primary of a slot."""
        slot_range = _range_of(slot, self._ranges)
        return self._redirects.get(slot) or (slot_range.owner if slot_range else None)

    def replicas(self, slot: int) -> int:
        """Return the highest replica count of a slot in the layouts of the last `DEMOTION_S` seconds."""
        slot_ranges = [_range_of(slot, ranges) for _, ranges in self._recent_layouts]
        return max((slot_range.replicas for slot_range in slot_ranges if slot_range), default=0)

    @property
    def nodes(self) -> set[Address]:
        """The nodes that serve slots."""
        return {slot_range.owner for slot_range in self._ranges}

    def primaries(self, slot: int | None) -> list[RedisConnection]:
        """Return a list with the connection to the primary of `slot`, or to every primary if `slot` is None."""
        return [self._connection(node) for node in sorted(self.nodes) if slot is None or node == self.owner(slot)]

    def call(self, slot: int, *requests: bytes) -> list[Any]:
        """Send packed requests to the primary of a slot, following MOVED redirections, and return the replies.

        Raises as `RedisConnection.call`.
        """
        for _ in range(MAX_REDIRECTS):
            owner = self.owner(slot)
            if owner is None:
                raise SinkUnavailable(f"no node serves slot {slot}", unknown=False)
            try:
                return self._connection(owner).call(*requests)
            except SinkUnavailable as error:
                redirect = moved_to(error.reason)
                if redirect is None:
                    raise
                self._redirects[slot] = (redirect[0] or owner[0], redirect[1])
        raise SinkUnavailable(f"slot {slot} keeps moving", unknown=False)

    def _connection(self, address: Address) -> RedisConnection:
        if address not in self._connections:
            self._connections[address] = RedisConnection(pool_at(self._location, self._config, address))
        return self._connections[address]

    def drop(self, slot: int | None = None) -> None:
        """Close the connection to the primary of `slot`, or all connections. The next call reconnects."""
        owner = None if slot is None else self.owner(slot)
        for address, connection in self._connections.items():
            if slot is None or address == owner:
                connection.drop()
