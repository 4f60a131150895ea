"""The fence on a single Redis server, and what a sink reads of a server's settings when it opens."""

import socket
import threading
import time
from typing import Any, Final

import redis

from sinks.base import Batch, Outcome, SinkConfig, SinkUnavailable
from sinks.basics.events import Events
from sinks.redis.connection import RedisConnection, pool_at
from sinks.redis.plan import Plan
from sinks.redis.script import FenceScript
from sinks.redis.url import Location, RedisOptions

log = Events("sinks.redis")

LARGEST_ARGUMENT = 512 * 2**20
"""The default of `proto-max-bulk-len` (redis.conf), in bytes."""

DNS_INTERVAL_S: Final = 5.0
"""Seconds between DNS look-ups of the server's name."""


class ResolvedName:
    """Tracks the IP addresses of a host name, to notice a fail-over that changes DNS and leaves the old server alive.

    The look-up runs in the background, because it may take longer than a send.
    """

    def __init__(self, host: str, port: int) -> None:
        self._target = host, port
        self._addresses: frozenset[str] = frozenset()
        self._resolved_at = time.monotonic()
        self._resolver: threading.Thread | None = None

    def has_moved_from(self, address: str) -> bool:
        """Return True if the latest DNS result lacks the IP address `address`; False before the first result.

        Starts a look-up in the background if one is due.
        """
        is_due = time.monotonic() - self._resolved_at >= DNS_INTERVAL_S
        if is_due and not (self._resolver and self._resolver.is_alive()):
            self._resolved_at = time.monotonic()
            self._resolver = threading.Thread(target=self._resolve, name="redis-name", daemon=True)
            self._resolver.start()
        return bool(self._addresses) and address not in self._addresses

    def _resolve(self) -> None:
        try:
            address_infos = socket.getaddrinfo(*self._target, type=socket.SOCK_STREAM)
        except OSError:
            return  # Keep the last addresses, so that a DNS failure does not drop the connection.
        self._addresses = frozenset(str(address[0]) for *_, address in address_infos)


class ServerFence:
    """Pushes each batch to a single Redis server, in one call of `fence.lua`.

    `cluster_refusal` is the error text with which `open` refuses a cluster node.
    """

    def __init__(self, location: Location, config: SinkConfig[RedisOptions], cluster_refusal: str) -> None:
        self.connection = RedisConnection(pool_at(location, config))
        """The connection to the last known primary."""
        self.largest_argument = LARGEST_ARGUMENT
        self._config = config
        self._script = FenceScript(config)
        self._cluster_refusal = cluster_refusal
        host, port = location.options.get("host"), location.options.get("port", 6379)
        self._resolved_name = ResolvedName(host, port) if host else None

    def open(self) -> None:
        self.locate_primary()
        self.connection.open()
        if read_info(self.connection, "cluster").get("cluster_enabled"):
            raise SinkUnavailable(self._cluster_refusal, unknown=False)
        self.largest_argument = read_largest_argument(self.connection)

    def close(self) -> None:
        self.connection.drop()

    def primaries(self, key: str | None) -> list[RedisConnection]:
        """Return the connections to the servers that take writes to `key` (None: any key). Call `open` first."""
        return [self.connection]

    def read(self, key: str, packed: bytes) -> Any:
        """Return the reply to a packed request about `key`. Raises `SinkUnavailable` if there is none."""
        return self.connection.call(packed)[0]

    def push(self, batch: Batch, plan: Plan) -> dict[int, Outcome]:
        """Push a batch, and return outcomes by id. Unlisted messages are delivered. Raises as `Sink.send` does."""
        try:
            replicas = self.locate_primary()
            statuses = self._script.run(self.connection.call, batch, plan.whole(), batch.settled, replicas)
            self.confirm(replicas)
        except SinkUnavailable:
            self.close()
            raise
        return plan.outcomes(statuses)

    def locate_primary(self) -> int:
        """Make the next call go to the current primary, dropping the connection if that has moved.

        Return the `replicas` of `GuardedScript.run`. Raises `SinkUnavailable` if the primary is not known.
        """
        peer = self.connection.peer
        if peer and self._resolved_name and self._resolved_name.has_moved_from(peer):
            log.info("redis_server moved from=%s: its name has another address now", peer, code="redis_moved")
            self.connection.drop()
        return self._config.options.fixed_replicas or 0

    def confirm(self, replicas: int) -> None:
        """Check that a push which `replicas` replicas confirmed will survive a fail-over.

        Does nothing for a single server; `SentinelFence` raises `SinkUnavailable` if the primary has changed or has
        more replicas now.
        """


def read_info(connection: RedisConnection, section: str) -> dict[str, Any]:
    """Return a section of `INFO`; empty if it cannot be read, as on a managed server that hides it."""
    try:
        return redis.Redis(connection_pool=connection.pool).info(section)
    except redis.RedisError:
        return {}


def read_largest_argument(connection: RedisConnection) -> int:
    """Return the server's `proto-max-bulk-len` in bytes, or the default if that is hidden."""
    try:
        settings = redis.Redis(connection_pool=connection.pool).config_get("proto-max-bulk-len")
        return int(settings["proto-max-bulk-len"] or LARGEST_ARGUMENT)
    except redis.RedisError, KeyError:
        return LARGEST_ARGUMENT
