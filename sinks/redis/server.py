"""The fence on one server, and what any server says of itself when a sink is opened."""

from __future__ import annotations

import socket
import threading
import time
from functools import cache
from typing import Any, Final

import redis

from sinks.base import Batch, Outcome, SinkConfig, SinkUnavailable
from sinks.events import Events
from sinks.redis.connection import RedisConnection, pool_at
from sinks.redis.plan import Plan
from sinks.redis.script import ask
from sinks.redis.url import Location, RedisOptions

log = Events("sinks.redis")

LARGEST_ARGUMENT = 512 * 2**20
"""Bytes: `proto-max-bulk-len` of a server that nobody has changed (redis.conf)."""

LOOK_UP_S: Final = 5.0
"""Between two look-ups of a name."""


class ResolvedName:
    """The addresses of a name, looked up every few seconds: a fail-over may move it and leave the old server alive.

    The look-up runs in the background, because it may take longer than a send.
    """

    def __init__(self, host: str, port: int) -> None:
        self._target = host, port
        self._addresses: frozenset[str] = frozenset()
        self._asked_at = time.monotonic()
        self._asking: threading.Thread | None = None

    def left(self, address: str) -> bool:
        """Whether it leads to other addresses now, as far as is known."""
        if time.monotonic() - self._asked_at >= LOOK_UP_S and not (self._asking and self._asking.is_alive()):
            self._asked_at = time.monotonic()
            self._asking = threading.Thread(target=self._look_up, name="redis-name", daemon=True)
            self._asking.start()
        return bool(self._addresses) and address not in self._addresses

    def _look_up(self) -> None:
        try:
            found = socket.getaddrinfo(*self._target, type=socket.SOCK_STREAM)
        except OSError:
            return  # nobody knows better: what was connected stays so
        self._addresses = frozenset(str(address[0]) for *_, address in found)


class ServerFence:
    """The whole batch is one call to one server. `cluster_refusal`: what is said of a node of a cluster."""

    def __init__(self, place: Location, config: SinkConfig[RedisOptions], cluster_refusal: str) -> None:
        self.connection = RedisConnection(pool_at(place, config))
        """To the primary as it was found last."""
        self.largest_argument = LARGEST_ARGUMENT
        self._config = config
        self._cluster_refusal = cluster_refusal
        host, port = place.options.get("host"), place.options.get("port", 6379)
        self._name = ResolvedName(host, port) if host else None

    def open(self) -> None:
        self.find()
        self.connection.open()
        if read_info(self.connection, "cluster").get("cluster_enabled"):
            raise SinkUnavailable(self._cluster_refusal, unknown=False)
        self.largest_argument = check_server(self.connection)

    def close(self) -> None:
        self.connection.drop()

    def primaries(self, key: str | None) -> list[RedisConnection]:
        """The servers that take writes to a key, or to any key. Only while it is open."""
        return [self.connection]

    def read(self, key: str, packed: bytes) -> Any:
        """The answer to a request about one key. Raises `SinkUnavailable` if there is none."""
        return self.connection.call(packed)[0]

    def push(self, batch: Batch, plan: Plan) -> dict[int, Outcome]:
        """The outcomes of the messages that are not delivered, by id. Raises as `Sink.send` does."""
        timeout = self._config.send_timeout
        try:
            replicas = self.find()
            failures = ask(self.connection.call, batch, plan.whole(), batch.settled, replicas, timeout)
            self.confirm(replicas)
        except SinkUnavailable:
            self.close()
            raise
        return plan.outcomes(failures)

    def find(self) -> int:
        """Look for the primary; how many replicas must confirm a batch. Raises `SinkUnavailable` if it is not known."""
        peer = self.connection.peer
        if peer and self._name and self._name.left(peer):
            log.info("redis_server moved from=%s: its name has another address now", peer, code="redis_moved")
            self.connection.drop()
        return self._config.options.wait_replicas or 0

    def confirm(self, replicas: int) -> None:
        """Raises `SinkUnavailable` if this number of confirmations is not enough any more."""


def read_info(connection: RedisConnection, section: str) -> dict[str, Any]:
    """Empty where a managed server hides it."""
    try:
        return redis.Redis(connection_pool=connection.pool).info(section)
    except redis.RedisError:
        return {}


def check_server(connection: RedisConnection) -> int:
    """Warn of a server that may evict what it acknowledged; how many bytes one argument may have there, or by default
    where a managed server hides it."""
    warn_of_eviction(str(read_info(connection, "memory").get("maxmemory_policy", "unknown")))
    try:
        found = redis.Redis(connection_pool=connection.pool).config_get("proto-max-bulk-len")
        return int(found["proto-max-bulk-len"] or LARGEST_ARGUMENT)
    except (redis.RedisError, KeyError):
        return LARGEST_ARGUMENT


@cache
def warn_of_eviction(policy: str) -> None:
    """Log, once in this process for each policy, what it means for messages that were acknowledged. `policy`:
    `maxmemory-policy`, or `"unknown"` where a managed server hides it."""
    text = "redis_eviction policy=%s: %s"
    if policy == "unknown":
        log.info(text, policy, "it should be noeviction, or Redis may drop what it acknowledged", code="redis_eviction")
    elif policy != "noeviction":
        advice = f"under memory pressure {eviction_risk(policy)}; use noeviction"
        log.warning(text, policy, advice, code="redis_eviction")


def eviction_risk(policy: str) -> str:
    """What a policy other than `noeviction` may remove."""
    if policy.startswith("volatile-"):
        return "marks of unsettled batches may go, and with them the protection against duplicates"
    return "delivered messages may be dropped"
