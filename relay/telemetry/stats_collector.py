"""The thread that collects stats. Every relay stores its delivery counters. One elected relay also takes the snapshot,
so the database counts only once, and the sum of a gauge over all relays is right.

The cost of a snapshot does not grow with the backlog: each state of each sink is counted up to a bound of its own, and
a sample estimates the rest. A part that fails is left out and named in `Snapshot.problems`, so a slow database still
has stats.
"""

import json
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import reduce
from typing import Any, Final, NamedTuple

import psycopg

from relay.basics.statements import statement
from relay.claims.outages.parking import Unavailable, count_waiting
from relay.config.settings import UNROUTED
from relay.database.connection import Database
from relay.database.horizon import read_horizon
from relay.database.scans import NO_FLOORS
from relay.errors import ActionRequired, DatabaseTooSlow, DatabaseUnavailable, RelayError
from relay.runtime.log import log
from relay.runtime.timers import Interval
from relay.telemetry.source_stats import add_losses, from_reports
from relay.telemetry.source_tables import SourceTable, TotalBacklog, read_adopted, read_triggered
from relay.telemetry.stats import (
    ALL,
    STALE_S,
    STATES,
    UNKNOWN,
    Bottleneck,
    ServerStats,
    SinkStats,
    Snapshot,
    StoredStats,
    TableStats,
    read_stats,
)
from relay.telemetry.stats_counters import Counters

INTERVAL_S: Final = 5.0
TIMEOUT_S: Final = 3.0
"""The time-out of each statement, in seconds."""
INTERVAL_PER_DURATION: Final = 20
"""A slow collection delays the next one to this multiple of its duration, up to `MAX_INTERVAL_S`."""
MAX_INTERVAL_S: Final = 25.0
BEHIND_LOG_INTERVAL_S: Final = 300.0
UNEXPLAINED_S: Final = 25.0
"""The seconds for which a sink must have been behind before an unknown cause is logged."""
Diagnose = Callable[[Database, SinkStats, StoredStats | None, Mapping[str, Any]], Bottleneck | None]

MAX_ROWS: Final = 50_000
"""The number of rows at which counting one state of one sink stops. Larger numbers are estimated."""
MAX_SCHEDULED: Final = 10_000
"""`MAX_ROWS` for the states `later` and `retrying`, where each row is a random read of the table."""
FEW_ROWS: Final = 100
"""`MAX_ROWS` for the second try, after the counts have timed out."""
WAL_RETRY_S: Final = 600.0
"""Seconds before the WAL position is read again after a refusal. Each refusal adds an error to the server's log."""
SAMPLE_PAGES: Final = 2000
MAX_TEXT_LENGTH: Final = 200
RATE_PERIOD_S: Final = 60.0
"""The seconds over which delivery rates are averaged. Must equal the period that `telemetry/stats/tallies` reads."""
_COUNT_FIELDS: Final = (*STATES, "stuck_keys", "blocked_keys")
_SCHEDULED: Final = ("later", "retrying")
_FIELD_BY_STATE: Final = {
    **{state: state for state in ("due", *_SCHEDULED, "held", "dead", "expired", "stuck_keys", "blocked_keys")},
    "keyed_held": "held",
    "held_keys": "stuck_keys",
    "keyed": "keys",
    "surplus": "due",
    "keyed_surplus": "due",
}
"""The field of `SinkStats` that each state of `telemetry/stats/counts` adds to."""
_UNSUPPORTED_CODES: Final = ("55000", "0A000", "42501")
"""The SQLSTATEs with which managed servers refuse a function: wrong settings, not supported, not permitted."""


class Present(NamedTuple):
    """The optional features that have data in the database. If that query fails, all are assumed to be in use."""

    rewinds: bool = True
    cutovers: bool = True
    triggers: bool = True
    adoptions: bool = True


class StatsCollector:
    """Stores this process's delivery counters in the database. While this process is the one relay that is elected to
    do so, it also takes and stores snapshots of the stats.

    Args:
        database: a connection of its own, with `TIMEOUT_S`. It needs the privileges of `relay_worker`.
        shared: the connection to use while another relay is elected, so that only the elected relay keeps `database`
            open.
        worker: the name of this process.
        exported: True if this process serves `/metrics`; such a process is preferred in the election.
        counters: returns this process's counters since its start, by sink.
        losses: returns the same for the messages that its consumers found deleted from their brokers.
        floors: returns the parameters with which counts skip dead rows.
        diagnose: returns why a sink is behind, given its stats, the previous snapshot and the floors.
    """

    def __init__(
        self,
        database: Database,
        worker: str,
        *,
        shared: Database | None = None,
        exported: bool = False,
        counters: Callable[[], Mapping[str, Counters]] = dict,
        losses: Callable[[], Mapping[str, int]] = dict,
        floors: Callable[[], Mapping[str, Any]] = lambda: NO_FLOORS,
        diagnose: Diagnose | None = None,
    ) -> None:
        self._diagnose = diagnose
        self._floors = floors
        self._database = database
        self._shared = self._active_database = shared or database
        self._worker = worker
        self._exported = exported
        self._counters = counters
        self._stored_counters: Mapping[str, Counters] = {}
        self._losses = losses
        self._stored_losses: Counter[str] = Counter()
        self._latest_stats: StoredStats | None = None
        self._collected_at = self._due_at = 0.0
        self._logged_problems: set[str] = set()
        self._behind_timers: dict[tuple[str, str], Interval] = {}

    def current(self) -> StoredStats | None:
        """Return the last snapshot that this process took, for its gauges; None if it is stale, if another relay was
        elected since, or if the last `tick` failed. Runs no query. Thread-safe."""
        stats = self._latest_stats
        return stats if time.monotonic() - self._collected_at < STALE_S else None

    def run(self, began: Callable[[], bool], wait: Callable[[float], bool]) -> None:
        """Call `tick` every `INTERVAL_S` until the process stops, then store the last counters and disconnect.

        Args:
            began: returns True once the relay has registered its sinks. An earlier snapshot would show them as
                unserved.
            wait: sleeps for the given seconds, and returns True if the process is stopping.
        """
        while not began():
            if wait(0.2):
                return
        started = time.monotonic()
        self.tick()
        # Tick at a fixed rate, so that every minute has the same number of counter rows.
        while not wait(INTERVAL_S - (time.monotonic() - started) % INTERVAL_S):
            self.tick()
        with suppress(RelayError):
            self._store_counters()
        self._database.close()
        self._shared.close()

    def tick(self) -> None:
        """Store the increase of this process's counters, and stand for election as the collector. If elected, take and
        store a snapshot when one is due. A `RelayError` is only logged, and makes `current` return None."""
        try:
            self._store_counters()
            params = {"worker": self._worker, "exported": self._exported, "stale": STALE_S}
            ((is_elected,),) = self._active_database.query(statement("telemetry/stats/elect"), params)
            self._switch_database(self._database if is_elected else self._shared)
            if not is_elected:
                self._latest_stats = None
            elif time.monotonic() >= self._due_at:
                snapshot = self.collect()
                self._log_problems(snapshot.problems)
                self._log_bottlenecks(snapshot)
        except RelayError as error:
            self._latest_stats = None
            self._log_problems({"all": str(error)})

    def _switch_database(self, database: Database) -> None:
        if database is not self._active_database:
            self._active_database.close()
            self._active_database = database

    def collect(self) -> Snapshot:
        """Take, store and return a snapshot, whether or not this process is elected. Raises as `Database.query`
        does."""
        started = time.monotonic()
        try:
            snapshot = SnapshotBuilder(self._database, read_stats(self._database), self._floors()).read(self._diagnose)
        finally:
            self._due_at = started + min((time.monotonic() - started) * INTERVAL_PER_DURATION, MAX_INTERVAL_S)
        points = [{"sink": sink.name, **sink.plot_values()} for sink in (*snapshot.sinks, snapshot.total)]
        params = {"reading": snapshot.model_dump_json(), "points": json.dumps(points)}
        ((stored_at,),) = self._database.query(
            statement("telemetry/stats/store"), {"worker": self._worker, "exported": self._exported, **params}
        )
        # One assignment, so that no call separates the two changes, which `current` reads in another thread.
        self._latest_stats, self._collected_at = StoredStats(stored_at, 0.0, self._worker, snapshot), time.monotonic()
        return snapshot

    def _store_counters(self) -> None:
        totals = self._counters()
        increases = {
            sink: counters.minus(self._stored_counters.get(sink, Counters())) for sink, counters in totals.items()
        }
        # Advance the baseline even if the insert fails. Counts that are stored late or twice would look like a burst.
        self._stored_counters = totals
        rows = [
            {"sink": sink, **increase.to_row()}
            for sink, increase in increases.items()
            if increase.delivered or increase.failed
        ]
        if rows:
            self._active_database.run(
                statement("telemetry/stats/add_counters"), {"worker": self._worker, "tallies": json.dumps(rows)}
            )
        if new_losses := Counter(self._losses()) - self._stored_losses:
            self._active_database.run(
                statement("telemetry/stats/add_losses"), {"sinks": [*new_losses], "messages": [*new_losses.values()]}
            )
            self._stored_losses += new_losses

    def _log_bottlenecks(self, snapshot: Snapshot) -> None:
        for sink in snapshot.sinks:
            bottleneck = sink.bottleneck
            if bottleneck is None or not bottleneck.sizes:
                continue
            # When a backlog has just appeared, the relays' measurements take a few seconds to arrive.
            if bottleneck.cause == "unknown" and bottleneck.sizes[-1][0] - bottleneck.sizes[0][0] < UNEXPLAINED_S:
                continue
            if self._behind_timers.setdefault((sink.name, bottleneck.cause), Interval(BEHIND_LOG_INTERVAL_S)).fire():
                log.warning(
                    "sink is behind",
                    code="sink_behind",
                    sink=sink.name,
                    messages=sink.due,
                    trend=bottleneck.trend,
                    cause=bottleneck.cause,
                    evidence=bottleneck.evidence,
                    remedy=bottleneck.remedy,
                )

    def _log_problems(self, problems: Mapping[str, str]) -> None:
        for part in sorted(problems.keys() - self._logged_problems):
            log.warning("stats could not be collected", code="backlog_not_counted", part=part, reason=problems[part])
        self._logged_problems = set(problems)


class SnapshotBuilder:
    """Builds one `Snapshot` of the stats by querying the database. It stores nothing; use a new builder each time.

    Args:
        before: the previous snapshot, for values that need a comparison, such as the WAL rate.
    """

    def __init__(self, database: Database, before: StoredStats | None, floors: Mapping[str, Any] = NO_FLOORS) -> None:
        self._floors = floors
        self._database = database
        self._previous = None if before is None or before.is_stale else before
        self._earlier_sources = before.snapshot.sources() if before else {}
        self._problems: dict[str, str] = {}
        self._sinks: dict[str, SinkStats] = {}
        self._numbers: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._inexact: defaultdict[str, set[str]] = defaultdict(set)

    def read(self, diagnose: Diagnose | None = None) -> Snapshot:
        """Return a new snapshot. Parts that time out or are refused are named in its `problems`.

        Raises:
            DatabaseUnavailable, ActionRequired: not even the list of sinks can be read, or the connection was lost.
            DatabaseTooSlow: the messages could be neither counted nor estimated.
        """
        started = time.monotonic()
        self._list_sinks()
        self._count()
        self._add_sources()
        unrouted = self._sinks.pop(UNROUTED)
        if not any(getattr(self._sinks[UNKNOWN], name) for name in _COUNT_FIELDS):
            del self._sinks[UNKNOWN]
        total = self._total(unrouted)
        self._add_rates(total)
        feature_rows = self._rows("present")
        features = Present(*feature_rows[0]) if feature_rows else Present()
        source_tables = self._read_part("source_tables", lambda: self._source_tables(features)) or []
        configured_sinks = [sink for sink in self._sinks.values() if sink.name != UNKNOWN]
        for sink in (*configured_sinks, total):
            is_only_sink = sink is total or len(configured_sinks) == 1
            sink.backlog = TotalBacklog.of(sink.name, sink.due + sink.claimed, source_tables, is_only_sink=is_only_sink)
        if diagnose:
            self._read_part("bottlenecks", lambda: self._add_bottlenecks(diagnose))
        ((holds, oldest_hold_seconds),) = self._rows("holds") or [(None, None)]
        rewound_at: float | None = 0.0
        if features.rewinds:
            ((rewound_at,),) = self._rows("rewinds") or [(None,)]
        destinations = self._read_part("destinations", self._destinations) or []
        ramps = self._read_part("ramps", self._ramps) if features.cutovers else None
        tables = [TableStats(*row) for row in self._rows("tables") or ()]
        return Snapshot(
            sinks=list(self._sinks.values()),
            total=total,
            unrouted=unrouted.due + unrouted.waiting,
            without_route=unrouted,
            destinations=destinations,
            destination_limit=MAX_ROWS,
            holds=holds,
            oldest_hold_seconds=oldest_hold_seconds,
            rewound_at=rewound_at,
            ramps=ramps or [],
            source_tables=source_tables,
            tables=tables,
            server=self._read_part("server", self._server),
            problems=self._problems,
            seconds=time.monotonic() - started,
        )

    def _read_part[T](self, name: str, read: Callable[[], T]) -> T | None:
        try:
            return read()
        except (DatabaseUnavailable, ActionRequired) as error:
            # Without a connection, each further part would wait for its own time-out.
            if not isinstance(error, DatabaseTooSlow | ActionRequired) and _sqlstate(error)[:2] in ("", "08", "57"):
                raise
            self._problems[name] = str(error)
            return None

    def _rows(self, name: str, **params: Any) -> list[tuple[Any, ...]] | None:
        return self._read_part(
            name, lambda: self._database.query(statement(f"telemetry/stats/{name}"), {**self._floors, **params})
        )

    def _list_sinks(self) -> None:
        open_since = {sink.name: sink.circuit_since for sink in self._previous.snapshot.sinks} if self._previous else {}
        rows = self._database.query(statement("telemetry/stats/sinks"), dict(self._floors))
        for name, paused, paused_seconds, circuit, relays, working_relays, claimed, destinations, now in rows:
            opened_at = open_since.get(name) or now
            self._sinks[name] = SinkStats(
                name=name,
                paused=None if paused is None else paused[:MAX_TEXT_LENGTH],
                paused_seconds=paused_seconds,
                circuit=None if circuit is None else circuit[:MAX_TEXT_LENGTH],
                circuit_since=None if circuit is None else opened_at,
                relays=relays,
                working_relays=working_relays,
                claimed=claimed,
                unavailable_destinations=destinations,
            )
        self._sinks |= {name: SinkStats(name=name) for name in (UNROUTED, UNKNOWN)}

    def _reported_name(self, sink: str | None) -> str:
        return sink if sink is not None and sink in self._sinks else UNKNOWN

    def _count(self) -> None:
        """Fill in each sink's numbers and `oldest_due_seconds`: counted where that is possible, else estimated."""
        was_counted = self._count_up_to(MAX_ROWS) or self._count_up_to(min(FEW_ROWS, MAX_ROWS))
        if not was_counted:
            self._inexact.update({name: set(_COUNT_FIELDS) - {"claimed"} for name in self._sinks})
        oldest = self._rows("oldest")
        for name, seconds, is_exact in oldest or ():
            self._sinks[self._reported_name(name)].oldest_due_seconds = seconds
            if not is_exact:
                self._inexact[self._reported_name(name)].add("oldest_due_seconds")
        if oldest is None:
            for name in self._sinks:
                self._inexact[name].add("oldest_due_seconds")
        if any(self._inexact.values()):
            was_estimated = self._estimate()
            if not was_estimated and (not was_counted or oldest is None):
                # Zeros would look like an empty queue.
                raise DatabaseTooSlow(f"neither counted nor estimated: {self._problems['estimates']}")
        for name, sink in self._sinks.items():
            for field, number in self._numbers[name].items():
                setattr(sink, field, number)
            sink.inexact = sorted(self._inexact[name])
            sink.estimated = bool(sink.inexact)
            sink.uncounted = [field for field in sink.inexact if not getattr(sink, field)]
            if not sink.due and "due" not in sink.inexact and "oldest_due_seconds" in sink.uncounted:
                sink.uncounted.remove("oldest_due_seconds")

    def _count_up_to(self, max_rows: int) -> bool:
        """Count up to `max_rows` rows for each sink and state, and note the capped counts. Return False, and change
        nothing, if the counts failed."""
        limits = {state: min(max_rows, MAX_SCHEDULED) if state in _SCHEDULED else max_rows for state in _FIELD_BY_STATE}
        rows = self._rows("counts", states=list(limits), most=list(limits.values()))
        # The messages in state `keys` are normally `keyed` minus `keyed_held`. That subtraction is unreliable once
        # `keyed` is capped, so they are then counted key by key.
        if rows and any(state == "keyed" and number == max_rows for _, state, number in rows):
            key_rows = self._rows("counts", states=["keys"], most=[max_rows])
            rows = (rows + key_rows) if key_rows else key_rows
        if rows is None:
            return False
        counts_by_sink: defaultdict[str, Counter[str]] = defaultdict(Counter)
        capped_states: defaultdict[str, set[str]] = defaultdict(set)
        for sink, state, number in rows:
            counts_by_sink[self._reported_name(sink)][state] += number
            if number == limits.get(state, max_rows):
                capped_states[self._reported_name(sink)].add(state)
        for name, numbers in counts_by_sink.items():
            for state, field in _FIELD_BY_STATE.items():
                self._numbers[name][field] += numbers[state]
            unheld_keyed = max(numbers["keyed"] - numbers["keyed_held"], 0)
            if "keyed" in capped_states[name] and "keyed_held" in capped_states[name]:
                unheld_keyed = 0
            self._numbers[name]["keys"] = (
                max(unheld_keyed, numbers["keys"]) if "keyed" in capped_states[name] else unheld_keyed
            )
            if "keys" not in capped_states[name] and numbers["keys"] >= unheld_keyed:
                capped_states[name].discard("keyed")
            for field, state in (("held", "surplus"), ("keys", "keyed_surplus")):
                self._numbers[name][field] = max(self._numbers[name][field] - numbers[state], 0)
            self._inexact[name] = {_FIELD_BY_STATE.get(state, state) for state in capped_states[name]}
        return True

    def _estimate(self) -> bool:
        """Raise each inexact number to its estimate from a sample. Return False if the sample failed."""
        rows = self._rows("estimates", pages=SAMPLE_PAGES)
        for sink, state, number, seconds in rows or ():
            name = self._reported_name(sink)
            if state in self._inexact[name]:
                claimed = self._sinks[name].claimed if state == "due" else 0
                self._numbers[name][state] = max(self._numbers[name][state], number - claimed)
            if state == "due" and "oldest_due_seconds" in self._inexact[name] and name not in (UNROUTED, UNKNOWN):
                self._sinks[name].oldest_due_seconds = max(self._sinks[name].oldest_due_seconds, seconds)
        return rows is not None

    def _add_sources(self) -> None:
        """Add the backlog in each consumed broker to its sink's due messages, for every alert, plot and autoscaler."""
        reports = from_reports(self._rows("reports") or (), self._earlier_sources)
        sources = {name: source for name, source in reports.items() if name in self._sinks}
        self._read_part("losses", lambda: add_losses(self._database, sources))
        for name, source in sources.items():
            sink = self._sinks[name]
            sink.consume = source
            sink.due += source.lag or 0
            sink.oldest_due_seconds = max(sink.oldest_due_seconds, source.oldest_seconds or 0.0)
            unknown_fields = {"due", "oldest_due_seconds"} if source.lag is None else set()
            inexact_fields = {*sink.inexact, *unknown_fields}
            if source.is_age_estimated:
                inexact_fields.add("oldest_due_seconds")
            sink.inexact = sorted(inexact_fields)
            sink.estimated = bool(sink.inexact)
            sink.uncounted = sorted(field for field in {*sink.uncounted, *unknown_fields} if not getattr(sink, field))

    def _total(self, unrouted: SinkStats) -> SinkStats:
        sinks = self._sinks.values()
        total = SinkStats(name=ALL, oldest_due_seconds=max((sink.oldest_due_seconds for sink in sinks), default=0.0))
        inexact = {field for sink in sinks for field in sink.inexact}
        for field in (*_COUNT_FIELDS, "unavailable_destinations"):
            setattr(total, field, sum(getattr(sink, field) for sink in sinks))
        # `Snapshot.unrouted` counts only pending messages, so add the dead and expired messages without a route here.
        total.dead += unrouted.dead
        total.expired += unrouted.expired
        total.inexact = sorted(inexact | {"dead", "expired"}.intersection(unrouted.inexact))
        total.estimated = bool(total.inexact)
        uncounted = {field for sink in sinks for field in sink.uncounted}
        total.uncounted = sorted(field for field in uncounted if not getattr(total, field))
        return total

    def _add_rates(self, total: SinkStats) -> None:
        by_sink: defaultdict[str, Counters] = defaultdict(Counters)
        for name, *values in self._rows("tallies") or ():
            by_sink[name] = by_sink[name].plus(Counters.from_row(*values))
        with_total: Mapping[str, Counters] = {**by_sink, ALL: reduce(Counters.plus, by_sink.values(), Counters())}
        for sink in (*self._sinks.values(), total):
            counters = with_total.get(sink.name, Counters())
            sink.delivered = counters.delivered / RATE_PERIOD_S
            sink.failed = counters.failed / RATE_PERIOD_S
            sink.latency_p50 = counters.latency(0.5)
            sink.latency_p99 = counters.latency(0.99)

    def _add_bottlenecks(self, diagnose: Diagnose) -> None:
        for sink in self._sinks.values():
            sink.bottleneck = diagnose(self._database, sink, self._previous, self._floors)

    def _destinations(self) -> list[Unavailable]:
        destinations = count_waiting(self._database, messages=MAX_ROWS)
        return [
            destination._replace(name=destination.name[:MAX_TEXT_LENGTH], reason=destination.reason[:MAX_TEXT_LENGTH])
            for destination in destinations
        ]

    def _ramps(self) -> list[tuple[str, str, str]]:
        rows = self._database.query(statement("adopt/cutover/ramp/ramps"), {"adoption": None})
        return [(name, state, checks) for name, _, state, _, checks in rows]

    def _source_tables(self, features: Present) -> list[SourceTable]:
        tables: list[SourceTable] = []
        if features.triggers:
            tables += read_triggered(self._database)
        if features.adoptions:
            tables += read_adopted(self._database)
        return tables

    def _server(self) -> ServerStats:
        previous_stats = self._previous.snapshot.server if self._previous else None
        refused_at = previous_stats.wal_refused_at if previous_stats else None
        was_recently_refused = False
        if previous_stats is not None and refused_at is not None:
            was_recently_refused = 0 <= previous_stats.at - refused_at < WAL_RETRY_S
        wal = None if was_recently_refused else self._read_part("wal", self._wal_position)
        server = ServerStats.model_validate_json(
            self._database.query(statement("telemetry/stats/server"), {"wal": wal})[0][0]
        )
        if wal is None:
            server.wal_refused_at = refused_at if was_recently_refused else server.at
        horizon = read_horizon(self._database)
        server.sees_all = horizon.sees_all
        server.oldest_snapshot_xids = max((holder.xid_age for holder in horizon.holders), default=0)
        server.oldest_transaction_seconds = max((holder.seconds or 0.0 for holder in horizon.holders), default=0.0)
        server.mark = (server.next_xid, server.at)
        if previous_stats and server.at > previous_stats.at:
            # PostgreSQL does not record when a snapshot was taken, but it predates any transaction id it cannot see.
            if horizon.holders and server.next_xid - server.oldest_snapshot_xids < previous_stats.mark[0]:
                server.mark = previous_stats.mark
            server.oldest_snapshot_seconds = server.at - server.mark[1]
            if wal is not None and refused_at is None:
                server.wal_bytes_per_second = max(wal - previous_stats.wal_bytes, 0) / (server.at - previous_stats.at)
        return server

    def _wal_position(self) -> int | None:
        """Return the WAL position in bytes, or None if the server does not provide it.

        That is not reported as a problem, because an operator cannot fix it.
        """
        try:
            position: int | None = self._database.query(statement("telemetry/stats/wal"))[0][0]
        except RelayError as error:
            if _sqlstate(error) not in _UNSUPPORTED_CODES:
                raise
            return None
        return position


def _sqlstate(error: RelayError) -> str:
    """Return the SQLSTATE with which the server answered; "" if the error is not the server's."""
    return (error.__cause__.sqlstate or "") if isinstance(error.__cause__, psycopg.Error) else ""
