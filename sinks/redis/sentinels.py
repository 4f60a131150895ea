"""The fence under Redis Sentinel. Asks the sentinels which server is the primary, and how many replicas they could
promote in its place.

A demoted primary, and one that a partition cuts off, continues to acknowledge writes that it will lose. So if the last
answer of the sentinels is older than `VIEW_TTL_S`, they are asked again before a batch counts as delivered.

Asking is not enough, because the sentinels learn of a promotion up to two seconds late. So replicas must confirm each
batch too. Revisit this when Redis rejects writes on an isolated primary.
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import redis

from sinks.base import SinkConfig, SinkUnavailable
from sinks.redis.connection import SENTINEL_TIMEOUT_S, RedisConnection, pairs, pool_at, request, sentinel_pools
from sinks.redis.errors import describe
from sinks.redis.server import ServerFence, log
from sinks.redis.url import Address, Location, RedisOptions

VIEW_TTL_S: Final = 1.0
SILENT_SKIP_S: Final = 30.0
"""Seconds for which a sentinel that did not reply is skipped, if the others suffice."""
DOWN_FLAGS: Final = {"s_down", "o_down"}
CONNECTING_MS: Final = 3000
"""The milliseconds for which a replica counts as promotable although a sentinel has no connection to it. A former
primary is briefly in that state after each fail-over, and can then be promoted again.
"""


@dataclass(frozen=True, slots=True)
class SentinelView:
    """The primary and its replicas, as reported by one sentinel or combined from several."""

    primary: Address
    epoch: int
    """The configuration epoch; a higher one is newer."""
    candidates: int
    """The number of replicas that could be promoted."""
    is_failing_over: bool = False
    """True while a fail-over is in progress."""


class _Unconfirmed(Exception):
    """A sentinel answers, but does not confirm a primary."""


class SentinelFence(ServerFence):
    """Pushes batches to the primary that the URL's sentinels name.

    By default, every replica that could be promoted must confirm a batch, so that the next primary has it.
    """

    def __init__(self, location: Location, config: SinkConfig[RedisOptions], cluster_refusal: str) -> None:
        super().__init__(location, config, cluster_refusal)
        self._location = location
        self._service = location.service
        self._wait_replicas = config.options.fixed_replicas
        self._address: Address | None = None
        self._sentinels = [RedisConnection(pool) for pool in sentinel_pools(location, config)]
        self._silent_until: dict[RedisConnection, float] = {}
        self._view: SentinelView | None = None
        self._queried_at = 0.0

    def close(self) -> None:
        self._view = None
        for connection in (self.connection, *self._sentinels):
            connection.drop()

    def locate_primary(self) -> int:
        view = self._fresh_view()
        if view.primary != self._address:
            if self._address is not None:
                text = "redis_primary service=%s from=%s:%d to=%s:%d"
                log.warning(text, self._service, *self._address, *view.primary, code="redis_primary_changed")
            self.connection.drop()
            self.connection = RedisConnection(pool_at(self._location, self._config, view.primary))
            self._address = view.primary
        return view.candidates if self._wait_replicas is None else self._wait_replicas

    def confirm(self, replicas: int) -> None:
        try:
            view = self._fresh_view()
        except SinkUnavailable as error:
            raise SinkUnavailable(error.reason, unknown=True) from error
        if view.primary != self._address:
            raise SinkUnavailable("the sentinels name another primary now", unknown=True)
        if self._wait_replicas is None and view.candidates > replicas:
            raise SinkUnavailable("another replica could be promoted now", unknown=True)

    def _fresh_view(self) -> SentinelView:
        """Return the combined view of the sentinels, at most `VIEW_TTL_S` old.

        At least half of the sentinels must reply. A promotion needs a majority, so at least one reply then reflects it.
        The reply with the newest configuration wins.

        Raises:
            SinkUnavailable: too few sentinels confirm a primary, or a fail-over is in progress.
        """
        now = time.monotonic()
        if self._view is None or now - self._queried_at >= VIEW_TTL_S:
            self._view = None
            self._view = self._query_sentinels(now)
            self._queried_at = now
        return self._view

    def _query_sentinels(self, now: float) -> SentinelView:
        quorum = (len(self._sentinels) + 1) // 2
        views: list[SentinelView] = []
        reason = ""
        for connection in sorted(self._sentinels, key=lambda sentinel: self._silent_until.get(sentinel, 0.0)):
            if len(views) >= quorum and self._silent_until.get(connection, 0.0) > now:
                break
            try:
                views.append(self._query_sentinel(connection))
            except _Unconfirmed as unconfirmed:
                reason = str(unconfirmed)
            except SinkUnavailable as error:
                reason = error.reason
                self._silent_until[connection] = now + SILENT_SKIP_S
            else:
                self._silent_until.pop(connection, None)
        if len(views) < quorum:
            if time.monotonic() - now >= SENTINEL_TIMEOUT_S:
                self._extend_timeouts()
            summary = f"{len(views)} of {len(self._sentinels)} sentinels confirm a primary of {self._service!r}"
            raise SinkUnavailable(f"{summary}, {quorum} must: {reason}", unknown=False)
        if any(view.is_failing_over for view in views):
            raise SinkUnavailable(f"the sentinels are replacing the primary of {self._service!r}", unknown=False)
        newest = max(views, key=lambda view: view.epoch)
        candidates = max(view.candidates for view in views if view.primary == newest.primary)
        return SentinelView(newest.primary, newest.epoch, candidates)

    def _extend_timeouts(self) -> None:
        """Stop capping the sentinels' timeouts at `SENTINEL_TIMEOUT_S`, which may be too short for a slow network.

        Each timeout becomes `send_timeout` divided by the number of servers: the sentinels and the primary.
        """
        pools = sentinel_pools(self._location, self._config, self._config.send_timeout)
        for connection, pool in zip(self._sentinels, pools, strict=True):
            connection.drop()
            connection.pool = pool

    def _query_sentinel(self, connection: RedisConnection) -> SentinelView:
        subcommands = ("GET-MASTER-ADDR-BY-NAME", "MASTER", "REPLICAS")
        address, *answers = connection.call(
            *(request("SENTINEL", subcommand, self._service) for subcommand in subcommands)
        )
        for answer in answers:
            if isinstance(answer, redis.ResponseError):
                raise _Unconfirmed(describe(answer))
        if address is None:
            raise _Unconfirmed("it does not know this primary")
        primary = (address[0].decode(), int(address[1]))
        master = _fields(answers[0])
        flags = set(master["flags"].split(","))
        # Right after a promotion, the address is the new primary's, but the other fields still describe the old
        # primary.
        is_same_primary = primary == (master["ip"], int(master["port"]))
        if is_same_primary and (DOWN_FLAGS & flags or "disconnected" in flags):
            raise _Unconfirmed("it reports the primary as down")
        candidates = sum(_is_promotable(replica, primary) for replica in map(_fields, answers[1]))
        if not (is_same_primary or DOWN_FLAGS & flags):
            candidates += 1  # The former primary is about to be listed as a replica.
        return SentinelView(
            primary, int(master["config-epoch"]), candidates, is_same_primary and "failover_in_progress" in flags
        )


def _fields(reply: list[bytes]) -> dict[str, str]:
    return pairs([part.decode(errors="replace") for part in reply])


def _is_promotable(replica: Mapping[str, str], primary: Address) -> bool:
    """Return whether a replica may be promoted, as Redis's `sentinelSelectSlave` chooses.

    This includes a replica whose link to the primary is down, and a former primary that is not demoted yet.
    """
    if (replica["ip"], int(replica["port"])) == primary:
        return False
    flags = set(replica["flags"].split(","))
    is_gone = "disconnected" in flags and int(replica["last-ok-ping-reply"]) > CONNECTING_MS
    return not (DOWN_FLAGS & flags or is_gone) and replica.get("slave-priority") != "0"
