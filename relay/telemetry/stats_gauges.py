"""Exports a stats snapshot as Prometheus gauges. Only the relay that took it has these series, until it is stale."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from relay.claims.outages.destinations import BY_KEY, POOLS
from relay.config.settings import UNROUTED
from relay.telemetry.stats import STATES, UNKNOWN, ServerStats, SinkStats, StoredStats

Sample = tuple[str, tuple[str, ...], float | None]
"""The name of a metric, the values of its labels, and its value; None: it has no series."""

METRICS: Final = {
    "relay_backlog_messages": (
        "Messages by state: `due`, `later`, `retrying`, `held`, `keys`, `claimed`, `dead` or `expired`. Messages that "
        "wait for a route have the sink and the state `unrouted`. `due` includes the sink's "
        "`relay_source_lag_messages`, but not the rows of adopted tables: see `relay_sink_backlog_messages`.",
        "sink",
        "state",
    ),
    "relay_backlog_keys": (
        "Keys that are `stuck` until their next attempt or the end of a hold, or `blocked` until an operator acts.",
        "sink",
        "state",
    ),
    "relay_backlog_estimated": ("1 while some number of the backlog comes from a sample.", "sink"),
    "relay_backlog_estimated_state": ("Present while this number of the backlog comes from a sample.", "sink", "state"),
    "relay_backlog_oldest_due_seconds": (
        "The delivery lag: the time since the oldest due message became due, or 0. Claimed messages do not count, nor "
        "do those that wait for a retry, a hold, their key or an unavailable destination. It is at least the sink's "
        "`relay_source_oldest_seconds`. For the rows of adopted tables, see `relay_source_table_oldest_seconds`.",
        "sink",
    ),
    "relay_source_lag_messages": ("Messages in a consumed broker that the sink has not acknowledged.", "sink"),
    "relay_source_oldest_seconds": ("Age of the oldest of those messages, or 0. For SQS it is an estimate.", "sink"),
    "relay_source_lag_unknown": ("1 while no relay can measure the broker that the sink consumes.", "sink"),
    "relay_source_recently_lost_messages": (
        "Messages that a consumed broker deleted before they ran. Each counts until an hour after the sink skipped it.",
        "sink",
    ),
    "relay_source_retention_used_ratio": (
        "Part of a consumed broker's retention that the oldest message, or the pause of a Kafka group, has used up.",
        "sink",
    ),
    "relay_source_table_state": (
        "1 for the state of a table that feeds the relay: `feeding`, `paused` or `stopped`. `adoption` is empty if "
        "a trigger feeds it.",
        "table",
        "adoption",
        "state",
    ),
    "relay_source_table_backlog_rows": (
        "Due rows of such a table that have not moved, up to 100,000.",
        "table",
        "adoption",
    ),
    "relay_source_table_oldest_seconds": ("Time for which the oldest of them has been due, or 0.", "table", "adoption"),
    "relay_source_table_backlog_capped": ("1 while the count of those rows stops at its limit.", "table", "adoption"),
    "relay_source_table_count_age_seconds": ("Age of that count. Above 30, it is out of date.", "table", "adoption"),
    "relay_sink_backlog_messages": (
        "Due and claimed messages, plus up to 100,000 due rows of each adopted table that feeds only this sink.",
        "sink",
    ),
    "relay_sink_source_table_rows": (
        "Due rows of the adopted tables that feed the sink, up to 100,000 each. For a table that is paused, stopped, "
        "or routed to several sinks, see `relay_source_table_backlog_rows`.",
        "sink",
    ),
    "relay_sink_paused": ("1 while the sink is paused.", "sink"),
    "relay_sink_circuit_open": ("1 while a relay finds the sink unavailable.", "sink"),
    "relay_sink_circuit_open_seconds": ("Time for which the sink has been unavailable.", "sink"),
    "relay_sink_relays": ("Relays that serve the sink.", "sink"),
    "relay_sink_working_relays": ("Relays that serve the sink, and do not find it unavailable.", "sink"),
    "relay_sink_unavailable_destinations": ("Destinations of the sink that are unavailable.", "sink"),
    "relay_holds": ("Holds that are in force.",),
    "relay_oldest_hold_seconds": ("Age of the oldest hold that is in force, or 0.",),
    "relay_ramp_state": (
        "1 for the state of the last ramp of a cut-over: `running`, `unattended`, `done`, `stepped_back` or "
        "`overridden`. `checks` names the health checks that made the ramp step back.",
        "adoption",
        "state",
        "checks",
    ),
    "relay_destination_waiting_messages": (
        "Messages that wait for an unavailable destination. The count omits the messages of a probe, which are the "
        "few that a relay is sending to test the destination.",
        "sink",
        "destination",
    ),
    "relay_destination_waiting_capped": ("1 while more messages may wait than were counted.", "sink", "destination"),
    "relay_destination_unavailable_seconds": (
        "Time for which a destination has been unavailable.",
        "sink",
        "destination",
    ),
    "relay_table_live_tuples": ("Rows of a table of the relay.", "table"),
    "relay_table_dead_tuples": ("Deleted rows that vacuum has not removed.", "table"),
    "relay_table_size_bytes": ("Size of a table with its indexes.", "table"),
    "relay_table_last_autovacuum_timestamp_seconds": ("When autovacuum last finished a table.", "table"),
    "relay_database_oldest_snapshot_xids": ("Transaction ids since the oldest snapshot that holds vacuum back.",),
    "relay_database_oldest_snapshot_seconds": (
        "Time since a relay first saw the oldest snapshot that holds vacuum back. Standbys and slots count too.",
    ),
    "relay_database_oldest_transaction_seconds": ("Age of the primary's oldest transaction that blocks vacuum.",),
    "relay_database_rewind_timestamp_seconds": ("When a relay last found that commits were lost, or 0.",),
    "relay_database_monitor_granted": (
        "1 if the relay's role has `pg_read_all_stats`. Without it, the replication lag has no series, and the "
        "transactions of other roles have no age.",
    ),
    "relay_database_connections": ("Connections to the server.",),
    "relay_database_max_connections": ("Connections that the server allows to ordinary roles.",),
    "relay_database_wal_bytes_total": ("WAL that the server has written.",),
    "relay_database_notification_queue_ratio": ("Part of the notification queue that is in use.",),
    "relay_database_replication_lag_seconds": ("How far the replay of a standby is behind.", "standby"),
    "relay_database_replication_lag_bytes": ("WAL that a standby has not replayed.", "standby"),
    "relay_database_slot_retained_bytes": ("WAL that a replication slot keeps.", "slot"),
    "relay_database_slot_active": ("1 while a replication slot has a consumer.", "slot"),
    "relay_figures_timestamp_seconds": ("When the stats were last collected.",),
    "relay_figures_duration_seconds": ("Duration of the last collection of stats.",),
    "relay_figures_missing_parts": ("Parts of the last collection of stats that failed.",),
}
"""The help text and the label names, by metric name."""


class Gauges(Collector):
    """The Prometheus collector of the series in `METRICS`.

    Args:
        current: returns this relay's snapshot, or None if it has none.
        names_by_key: returns whether the names of a sink's destinations may contain keys. Those share one series.
    """

    def __init__(
        self, current: Callable[[], StoredStats | None], names_by_key: Callable[[str], bool] = lambda sink: False
    ) -> None:
        self._names_by_key = names_by_key
        self._current = current

    def collect(self) -> Iterator[Metric]:
        if (stats := self._current()) is None:
            return
        # Truncated names can collide, and Prometheus rejects duplicate series, so only the first value is kept.
        values: defaultdict[str, dict[tuple[str, ...], float]] = defaultdict(dict)
        for name, labels, value in (*_samples(stats), *self._destination_samples(stats)):
            if value is not None:
                values[name].setdefault(labels, value)
        for name, series in values.items():
            text, *names = METRICS[name]
            family_class = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            family = family_class(name, text, labels=names)
            for labels, value in series.items():
                family.add_metric(labels, value)
            yield family

    def _destination_samples(self, stats: StoredStats) -> Iterator[Sample]:
        destinations = stats.snapshot.destinations
        keyed_sinks = set(filter(self._names_by_key, {destination.sink for destination in destinations}))
        series = defaultdict(list)
        for destination in destinations:
            series[
                destination.sink,
                BY_KEY if destination.sink in keyed_sinks and destination.name not in POOLS else destination.name,
            ].append(destination)
        for labels, members in series.items():
            waiting_counts = [destination.waiting for destination in members]
            yield "relay_destination_waiting_messages", labels, sum(waiting_counts)
            yield "relay_destination_waiting_capped", labels, max(waiting_counts) >= stats.snapshot.destination_limit
            yield "relay_destination_unavailable_seconds", labels, max(destination.seconds for destination in members)


def _samples(stats: StoredStats) -> Iterator[Sample]:
    snapshot = stats.snapshot
    yield "relay_figures_timestamp_seconds", (), stats.at
    yield "relay_figures_duration_seconds", (), snapshot.seconds
    yield "relay_figures_missing_parts", (), len(snapshot.problems)
    yield "relay_database_rewind_timestamp_seconds", (), snapshot.rewound_at
    yield "relay_holds", (), snapshot.holds
    yield "relay_oldest_hold_seconds", (), snapshot.oldest_hold_seconds
    unrouted = snapshot.without_route or SinkStats(name=UNROUTED)
    if snapshot.unrouted or "due" not in unrouted.uncounted:
        yield "relay_backlog_messages", (UNROUTED, UNROUTED), snapshot.unrouted
    for state in ("dead", "expired"):
        yield "relay_backlog_messages", (UNROUTED, state), getattr(unrouted, state) or None
    yield "relay_backlog_estimated", (UNROUTED,), unrouted.estimated or None
    configured_sinks = [sink.name for sink in snapshot.sinks if sink.name != UNKNOWN]
    for sink in snapshot.sinks:
        yield from _sink_samples(sink, stats.at)
        # The rows of an adoption that uses routes have no sink yet, unless there is only one.
        names = {sink.name, None} if configured_sinks == [sink.name] else {sink.name}
        rows = [
            table.backlog or 0 for table in snapshot.source_tables if table.sink in names and table.state == "feeding"
        ]
        yield "relay_sink_source_table_rows", (sink.name,), sum(rows) if rows else None
    for ramp in snapshot.ramps:
        yield "relay_ramp_state", ramp, 1
    for source in snapshot.source_tables:
        labels = (source.name, source.adoption or "")
        yield "relay_source_table_state", (*labels, source.state), 1
        yield "relay_source_table_backlog_rows", labels, source.backlog
        yield "relay_source_table_oldest_seconds", labels, source.oldest_seconds
        yield "relay_source_table_backlog_capped", labels, None if source.backlog is None else source.is_capped
        yield "relay_source_table_count_age_seconds", labels, source.count_age_seconds
    for table in snapshot.tables:
        yield "relay_table_live_tuples", (table.name,), table.live_rows
        yield "relay_table_dead_tuples", (table.name,), table.dead_rows
        yield "relay_table_size_bytes", (table.name,), table.bytes
        yield "relay_table_last_autovacuum_timestamp_seconds", (table.name,), table.autovacuum_at
    if snapshot.server is not None:
        yield from _server_samples(snapshot.server)


def _sink_samples(sink: SinkStats, now: float) -> Iterator[Sample]:
    def number(field: str) -> float | None:
        return None if field in sink.uncounted else getattr(sink, field)

    name = (sink.name,)
    for state in STATES:
        yield "relay_backlog_messages", (sink.name, state), number(state)
    yield "relay_backlog_estimated", name, sink.estimated
    for field in sink.inexact:
        yield "relay_backlog_estimated_state", (sink.name, field), 1
    if sink.name == UNKNOWN:
        return
    yield "relay_sink_backlog_messages", name, None if "due" in sink.uncounted else sink.backlog_size
    yield "relay_backlog_keys", (sink.name, "stuck"), number("stuck_keys")
    yield "relay_backlog_keys", (sink.name, "blocked"), number("blocked_keys")
    yield "relay_backlog_oldest_due_seconds", name, number("oldest_due_seconds")
    yield "relay_sink_unavailable_destinations", name, sink.unavailable_destinations
    yield "relay_sink_paused", name, sink.paused is not None
    yield "relay_sink_circuit_open", name, sink.circuit is not None
    yield "relay_sink_circuit_open_seconds", name, now - (sink.circuit_since or now)
    yield "relay_sink_relays", name, sink.relays
    yield "relay_sink_working_relays", name, sink.working_relays
    if source := sink.consume:
        yield "relay_source_lag_messages", name, source.lag
        yield "relay_source_oldest_seconds", name, source.oldest_seconds
        yield "relay_source_lag_unknown", name, source.lag is None
        yield "relay_source_recently_lost_messages", name, source.lost
        yield "relay_source_retention_used_ratio", name, source.retention_used(sink.paused_seconds)


def _server_samples(server: ServerStats) -> Iterator[Sample]:
    yield "relay_database_oldest_snapshot_xids", (), server.oldest_snapshot_xids
    yield "relay_database_oldest_snapshot_seconds", (), server.oldest_snapshot_seconds
    yield "relay_database_oldest_transaction_seconds", (), server.oldest_transaction_seconds
    yield "relay_database_monitor_granted", (), server.sees_all
    yield "relay_database_connections", (), server.connections
    yield "relay_database_max_connections", (), server.max_connections
    has_wal = server.wal_refused_at is None
    yield "relay_database_wal_bytes_total", (), server.wal_bytes if has_wal else None
    yield "relay_database_notification_queue_ratio", (), server.notification_queue
    for standby in server.standbys:
        yield "relay_database_replication_lag_seconds", (standby.name,), standby.lag_seconds
        yield "relay_database_replication_lag_bytes", (standby.name,), standby.lag_bytes
    for slot in server.slots:
        yield "relay_database_slot_retained_bytes", (slot.name,), slot.retained_bytes if has_wal else None
        yield "relay_database_slot_active", (slot.name,), slot.active
