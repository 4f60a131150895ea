"""The stats that one elected relay stores for everybody, and the functions that read them. Reading stored stats counts
no rows, and works on a standby. Field names are stored as JSON, which other releases read: do not rename them.

Times are seconds since 1970 by the database's clock. Texts are chosen by writers and brokers: escape them.
"""

import math
from contextlib import suppress
from typing import Any, Final, NamedTuple

from pydantic import BaseModel, ValidationError

from relay.basics.statements import statement
from relay.claims.outages.parking import Unavailable
from relay.database.connection import Database
from relay.errors import ActionRequired
from relay.runtime.terminal import shown_key
from relay.telemetry.source_stats import SourceStats
from relay.telemetry.source_tables import SourceTable, TotalBacklog

ALL: Final = "*"
"""The sink name of the total over all sinks."""
UNKNOWN: Final = "(unknown)"
"""The sink name under which messages for sinks that are not configured are counted."""
STATES: Final = ("due", "later", "retrying", "held", "keys", "claimed", "dead", "expired")
STALE_S: Final = 60.0
"""Seconds after which a snapshot is stale, which means that no relay collects stats."""
MAX_POINTS: Final = 360
CAUSES: Final = {
    "failing_sends": "failing sends or jobs",
    "hot_key": "one hot key",
    "slow_receiver": "a slow broker or receiver",
    "rate_limit": "its rate limit or window",
    "slow_table": "the time that it takes to move rows from its table",
    "slow_database": "a slow database",
    "too_few_relays": "too few relays",
}


class Bottleneck(BaseModel):
    """The most likely reason why a sink is behind."""

    cause: str
    """A key of `CAUSES`, or `unknown`."""
    evidence: str
    remedy: str
    key: str | None = None
    """The hot key. It may be personal data, so it is in no other field, and must not be logged."""
    trend: str = "unknown"
    """`growing`, `shrinking`, `steady` or `unknown`."""
    growth_per_second: float | None = None
    sizes: list[tuple[float, int]] = []
    """The recent times and sizes of the backlog, from which the trend is computed."""

    @property
    def text(self) -> str:
        """The whole diagnosis in sentences, including the key."""
        rate = f" by {abs(self.growth_per_second):,g} messages per second" if self.growth_per_second else ""
        trend = "" if self.trend == "unknown" else f"The backlog is {self.trend}{rate}. "
        cause = f"The likely cause is {CAUSES[self.cause]}" if self.cause in CAUSES else "The cause is unknown"
        key = "" if self.key is None else f', "{shown_key(self.key)}"'
        return f"{trend}{cause}{key}. {self.evidence}. {self.remedy}."


class SinkStats(BaseModel):
    """The backlog, health and throughput of one sink. The fields `due` to `expired` count its messages in each
    state."""

    name: str
    due: int = 0
    later: int = 0
    retrying: int = 0
    held: int = 0
    keys: int = 0
    """The number of messages that wait behind an earlier message with the same key."""
    claimed: int = 0
    dead: int = 0
    expired: int = 0
    stuck_keys: int = 0
    """The number of keys that wait for a retry, for an unavailable destination, or for the end of a hold."""
    blocked_keys: int = 0
    """The number of keys that wait until an operator releases them."""
    estimated: bool = False
    """True if some number is an estimate; `is_exact` tells which."""
    inexact: list[str] = []
    """The fields that are estimates from a sample, because there were too many rows to count, or counting failed."""
    uncounted: list[str] = []
    """The fields of `inexact` whose 0 means nothing: counting failed, and the sample had no such row."""
    oldest_due_seconds: float = 0.0
    """The age of the oldest due message. If `inexact` names it, an older one may exist."""
    unavailable_destinations: int = 0
    paused: str | None = None
    """The reason for the sink's pause; None if it is not paused."""
    paused_seconds: float | None = None
    circuit: str | None = None
    """The error for which some relay has opened the sink's circuit; None if all circuits are closed."""
    circuit_since: float | None = None
    """The time, in seconds since 1970, of the first snapshot that found the circuit open; None if it is closed."""
    relays: int = 0
    """The number of relays that serve the sink."""
    working_relays: int | None = None
    """The number of serving relays whose circuit is closed; None if this is not a configured sink."""
    delivered: float = 0.0
    """Messages delivered per second, by all relays over the last minute."""
    failed: float = 0.0
    """Messages retried or made dead per second, by all relays over the last minute."""
    latency_p50: float | None = None
    """The median seconds from a message's insert (or its `run_at`) to the broker's acknowledgement, over all relays in
    the last minute; None if nothing was delivered."""
    latency_p99: float | None = None
    consume: SourceStats | None = None
    """The backlog in the broker that the sink consumes. It is part of `due` and `oldest_due_seconds`."""
    backlog: TotalBacklog | None = None
    """Set if adopted tables feed the sink. Their rows are not part of `due`."""
    bottleneck: Bottleneck | None = None
    """Set while the sink is behind although it can deliver."""

    @property
    def waiting(self) -> int:
        """The number of pending messages that are not due, including claimed ones."""
        return self.later + self.retrying + self.held + self.keys + self.claimed

    @property
    def backlog_size(self) -> int:
        """The number of due and claimed messages, and of due rows in adopted tables."""
        return self.due + self.claimed + (self.backlog.rows if self.backlog else 0)

    @property
    def oldest_seconds(self) -> float:
        """The age of the oldest due message, or of the oldest due row in adopted tables if that is older."""
        return max(self.oldest_due_seconds, self.backlog.oldest_row_seconds if self.backlog else 0.0)

    def plot_values(self) -> dict[str, Any]:
        """Return the fields of a `Point` other than its time. The rows of adopted tables count as due."""
        values = {name: getattr(self, name) for name in Point._fields[1:]}
        return values | {"due": self.backlog_size - self.claimed, "oldest_due_seconds": self.oldest_seconds}

    def is_exact(self, field: str) -> bool:
        """Return whether the number in `field`, such as "dead", was counted and not estimated."""
        return field not in self.inexact


class TableStats(NamedTuple):
    """The size and vacuum state of one table of the schema `relay`, from PostgreSQL's statistics."""

    name: str
    live_rows: int
    dead_rows: int
    bytes: int
    """The table's size, including its indexes and TOAST data."""
    autovacuum_at: float | None


class Standby(BaseModel):
    """The replication lag of one standby. The lag is None without `pg_monitor`."""

    name: str
    lag_bytes: int | None
    lag_seconds: float | None


class Slot(BaseModel):
    """One replication slot."""

    name: str
    active: bool
    retained_bytes: int


class ServerStats(BaseModel):
    """Connections, WAL, replication and the vacuum horizon of the PostgreSQL server."""

    at: float
    connections: int
    max_connections: int
    """The server's connection limit, minus the connections that are reserved for superusers."""
    wal_bytes: int
    """The current WAL position, as a number of bytes. It only grows, and is not the size of the WAL on disk."""
    wal_refused_at: float | None = None
    """The time at which the server last refused to tell its WAL position, as Aurora may; None if it tells. While it is
    set, `wal_bytes` and the `retained_bytes` of slots are 0 and mean nothing."""
    wal_bytes_per_second: float | None = None
    """The average rate of WAL writing since the previous collection of stats; None if there was no recent one."""
    notification_queue: float
    """The fraction of the NOTIFY queue that is in use, from 0 to 1."""
    standbys: list[Standby]
    slots: list[Slot]
    oldest_snapshot_xids: int = 0
    """The age, in transaction ids, of the oldest PostgreSQL snapshot that holds vacuum back."""
    oldest_snapshot_seconds: float = 0.0
    """A lower bound of the age of the oldest PostgreSQL snapshot that holds vacuum back. It also covers standbys and
    slots, and needs no `pg_monitor`."""
    next_xid: int = 0
    mark: tuple[int, float] = (0, 0.0)
    """`next_xid` and `at` of the earliest collection of stats that ran after the oldest PostgreSQL snapshot was taken.
    `oldest_snapshot_seconds` is measured from that time."""
    oldest_transaction_seconds: float = 0.0
    """The age of the oldest transaction that holds vacuum back. Unless `sees_all`, only transactions of the relay's own
    role count."""
    sees_all: bool = False
    """True if the collecting relay's role can see the sessions of other roles, as with `pg_monitor`."""


class Snapshot(BaseModel):
    """All stats that were collected at one time."""

    sinks: list[SinkStats]
    """The sinks of `relay.sinks` in name order, then one entry named `UNKNOWN` if messages exist for other sinks."""
    total: SinkStats
    """The stats of all sinks together, named `ALL`: summed counts and rates, overall latencies, and the greatest
    `oldest_due_seconds`. Its pause, circuit and `relays` fields are not set."""
    unrouted: int = 0
    """The number of pending messages that no route matched."""
    without_route: SinkStats | None = None
    """The messages that no route matched, by state. Its dead and expired ones are part of `total`."""
    destinations: list[Unavailable] = []
    """Unavailable destinations, at most 100: the oldest of each sink first."""
    destination_limit: int = 50_000
    """The number at which counting a destination's messages stops. A count that reaches it is a minimum."""
    holds: int | None = None
    """The number of holds in force; None if they could not be read."""
    oldest_hold_seconds: float | None = None
    rewound_at: float | None = None
    """When a relay last found that the database had gone back in time; 0 if none has, None if that was not read."""
    ramps: list[tuple[str, str, str]] = []
    """For the last ramp of each running cut-over: the adoption, the state, and the checks that made it step back."""
    source_tables: list[SourceTable] = []
    tables: list[TableStats] = []
    server: ServerStats | None = None
    problems: dict[str, str] = {}
    """Parts that could not be read, with the reason: `counts`, `oldest` (estimates stand in for these),
    `estimates`, `reports`, `losses`, `tallies`, `destinations`, `holds`, `present`, `rewinds`, `ramps`,
    `source_tables`, `tables`, `wal`, `server`, `bottlenecks`."""
    seconds: float = 0.0
    """The duration of the collection."""

    def sources(self) -> dict[str, SourceStats]:
        """Return the backlog in the broker, by the name of each sink that consumes one."""
        return {sink.name: sink.consume for sink in self.sinks if sink.consume}


class StoredStats(NamedTuple):
    """A snapshot of the stats as the database stores it, with its age and the relay that collected it."""

    at: float
    """The time at which the snapshot was stored, in seconds since 1970."""
    age_seconds: float
    worker: str
    """The relay that collected the snapshot."""
    snapshot: Snapshot

    @property
    def is_stale(self) -> bool:
        """True if the snapshot is older than `STALE_S`: no relay runs, or none can store stats."""
        return self.age_seconds > STALE_S


class Point(NamedTuple):
    """One point of a plot: a sink's stats in one minute, or their peaks in several. Fields are as in `SinkStats`."""

    at: float
    due: int
    waiting: int
    dead: int
    oldest_due_seconds: float
    delivered: float
    failed: float
    latency_p50: float | None
    latency_p99: float | None


def read_stats(database: Database) -> StoredStats | None:
    """Return the newest stored snapshot, even a stale one; None if there is none, or if this release cannot parse it.
    Raises as `Database.query` does."""
    for stored_at, age, worker, snapshot in database.query(statement("telemetry/stats/newest")):
        # Ignore an unparsable snapshot. The collector reads the old snapshot first, and could never replace it if that
        # raised an error.
        with suppress(ValidationError):
            return StoredStats(stored_at, age, worker, Snapshot.model_validate_json(snapshot))
    return None


def read_bottlenecks(database: Database) -> dict[str, Bottleneck]:
    """Return the bottleneck of each sink that is behind; none if the stats are stale, or hidden from this role."""
    with suppress(ActionRequired):
        stats = read_stats(database)
        if stats and not stats.is_stale:
            return {sink.name: sink.bottleneck for sink in stats.snapshot.sinks if sink.bottleneck}
    return {}


def read_points(database: Database, sink: str = ALL, hours: float = 6.0) -> list[Point]:
    """Return a sink's stored stats of the last `hours` as plot points, oldest first. Periods in which no relay
    collected stats have no points, and the database keeps only 24 hours.

    Raises as `Database.query` does.
    """
    params = {"sink": sink, "seconds": hours * 3600, "step": minutes_per_point(hours)}
    return sorted(map(Point._make, database.query(statement("telemetry/stats/minutes"), params)))


def minutes_per_point(hours: float) -> int:
    """Return the whole minutes that one point must cover for a plot of `hours` to have at most `MAX_POINTS`."""
    return math.ceil(hours * 60 / MAX_POINTS)
