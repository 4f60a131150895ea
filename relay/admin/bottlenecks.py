"""Decides why a sink is behind. The result is stored with the stats, where commands and the dashboard read it.

A cause is named only if the measurements clearly show it, because a wrong one sends the operator the wrong way.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from pydantic import ValidationError

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.rate_limits.state import LimitState, read_limit_states
from relay.telemetry.load import Load
from relay.telemetry.source_tables import LARGE_BACKLOG
from relay.telemetry.stats import Bottleneck, SinkStats, StoredStats

BEHIND_S: Final = 15.0
"""A sink is behind once a due message has waited for this many seconds."""
TREND_S: Final = 60.0
MIN_TABLE_TREND_S: Final = 30.0
"""The shortest period of a trend that includes a table, which is counted less often than the outbox."""
SAMPLE_ROWS: Final = 16_000
MIN_HOT_MESSAGES: Final = 10
DOMINANT_FRACTION: Final = 0.7
"""A cause dominates once it accounts for this fraction of the time, of the slots or of a sample."""
MAX_FAILURE_FRACTION: Final = 0.2
"""If a larger fraction of messages fails, no other cause is considered, because retries distort all measurements."""
BUSY_CPU: Final = 0.6
"""A process counts as CPU-bound at this fraction of a core.

The value is well below 1, because even a CPU-bound process waits for round trips.
"""
STARVED_CPU: Final = 0.2
"""If this fraction of the workers' time is CPU time, the rest may be spent waiting for a core."""
SLOW_S = 0.02
"""The seconds from which a round trip is slow, after allowing `MESSAGE_S` for each of its messages."""
VERY_SLOW_S = 0.25
"""The seconds from which a round trip is very slow, after the same allowance."""
MESSAGE_S = 0.0002
"""The seconds that each message may add to a round trip."""


class TopKey(NamedTuple):
    """The most frequent key in a sample of a sink's backlog."""

    key: str
    messages: int
    sampled: int
    fair_by: str | None


def is_behind(sink: SinkStats) -> bool:
    """Return whether the sink is late although it can deliver. A pause or an outage has its own explanation."""
    is_down = not sink.working_relays or (sink.unavailable_destinations and not sink.delivered)
    is_late = sink.due > 0 and sink.oldest_due_seconds > BEHIND_S
    backlog = sink.backlog
    if backlog and backlog.polling and backlog.polling.cause in ("sink", "moves"):
        # The size counts too, because the age of rows without times is only a minimum.
        is_late = is_late or backlog.oldest_row_seconds > BEHIND_S or backlog.rows >= LARGE_BACKLOG
    return is_late and sink.paused is None and not is_down


def diagnose(
    database: Database, sink: SinkStats, previous_stats: StoredStats | None, floors: Mapping[str, Any]
) -> Bottleneck | None:
    """Return the sink's bottleneck; None, without a query, if it is not behind. Raises as `Database.query` does."""
    if not is_behind(sink):
        return None
    loads = []
    for (report,) in database.query(statement("telemetry/bottlenecks/loads"), {"sink": sink.name}):
        with suppress(ValidationError):
            loads.append(Load.model_validate_json(report))
    top_key = None
    # The keys of a backlog in a broker cannot be sampled.
    if any(load.keeps_order for load in loads) and not (sink.consume and sink.consume.lag):
        rows = database.query(
            statement("telemetry/bottlenecks/top_key"), {**floors, "sink": sink.name, "rows": SAMPLE_ROWS}
        )
        top_key = TopKey(*rows[0]) if rows else None
    bottleneck = judge(loads, top_key, read_limit_states(database, [sink.name]).get(sink.name))
    backlog = sink.backlog
    if backlog and backlog.rows:
        if bottleneck.cause == "unknown" and backlog.polling and backlog.polling.cause == "moves":
            remedy = "Check the table's indexes and triggers, and whether the relays get enough CPU"
            bottleneck = Bottleneck(cause="slow_table", evidence=backlog.polling.text, remedy=remedy)
        bottleneck.evidence += f". The sink has {backlog.text}"
    if previous_stats:
        _add_trend(bottleneck, sink, previous_stats)
    return bottleneck


def judge(loads: Sequence[Load], top_key: TopKey | None, limit: LimitState | None) -> Bottleneck:
    """Return the most likely bottleneck, given the load of each relay that works for the sink."""
    if not loads:
        return _unknown("No relay has reported recent work for the sink")
    total = Load.model_construct(
        None, **{name: sum(getattr(load, name) for load in loads) for name in Load.model_fields}
    )
    if total.failed > MAX_FAILURE_FRACTION * total.tried > 0:
        evidence = f"{total.failed / total.tried:.0%} of the recent attempts failed"
        remedy = "Fix these failures first. To see their errors: relay messages list"
        return Bottleneck(cause="failing_sends", evidence=evidence, remedy=remedy)
    if bottleneck := _rate_limit(total, len(loads), limit):
        return bottleneck
    cpu = total.cpu_s / len(loads)
    working_s = total.send_s + total.database_s
    send_s = total.send_s / (total.sends or 1)
    query_s = total.database_s / (total.queries or 1)
    times = f"A send takes {send_s * 1000:,.0f} ms, and a claim or settle {query_s * 1000:,.0f} ms"
    if total.slots:
        # Calls run alongside the worker's queries, so their times cannot be compared.
        times += f", with {total.busy_slots:,.0f} of {total.slots:,.0f} slots in use"
        is_sink_bound = total.busy_slots >= DOMINANT_FRACTION * total.slots
        is_database_bound = not is_sink_bound and total.database_s >= DOMINANT_FRACTION * len(loads)
    else:
        dominant_s = max(DOMINANT_FRACTION * working_s, 0.5)
        is_sink_bound = total.send_s >= dominant_s
        is_database_bound = total.database_s >= dominant_s
    # While slots are free, a few busy keys can limit throughput together, so a smaller share counts as hot.
    hot_share = 0.2 if total.slots and not (is_sink_bound or is_database_bound) else DOMINANT_FRACTION
    is_busy = max(working_s, total.busy_slots) >= 0.5
    is_hot = top_key is not None and top_key.messages >= max(hot_share * top_key.sampled, MIN_HOT_MESSAGES)
    hot_key = top_key if is_busy and is_hot else None
    # A busy process inflates every time that it measures, and a hot key keeps its worker busy with any database.
    is_short_of_cpu = cpu >= BUSY_CPU or total.cpu_s >= STARVED_CPU * working_s
    slow_s = VERY_SLOW_S if hot_key or is_short_of_cpu else SLOW_S
    if is_database_bound and total.database_s >= total.queries * slow_s + total.messages * MESSAGE_S:
        remedy = "Check the database's load, locks and commit latency. If it is only distant, raise the sink's workers"
        return Bottleneck(cause="slow_database", evidence=times, remedy=remedy)
    if hot_key:
        return _hot_key(hot_key, times)
    if is_sink_bound and total.runs_jobs and cpu < BUSY_CPU:
        evidence = f"Jobs occupy {total.busy_slots:,.0f} of {total.slots:,.0f} slots"
        remedy = "Add relays, or raise the sink's concurrency. To find jobs that hang: relay messages list --running"
        return Bottleneck(cause="too_few_relays", evidence=evidence, remedy=remedy)
    if is_sink_bound and not total.runs_jobs and total.send_s >= total.sends * slow_s + total.messages * MESSAGE_S:
        # The times do not tell latency from a lack of bandwidth, where more concurrency would only cause timeouts.
        remedy = "Check the receiver's load, and the latency and bandwidth of the link: relay docs troubleshooting"
        return Bottleneck(cause="slow_receiver", evidence=times, remedy=remedy)
    usage = f"{times}. Each relay process uses {cpu:.0%} of a core"
    if is_busy and cpu >= BUSY_CPU:
        remedy = "A process can use only about one core. Add relays, or use more cores: relay run --processes N"
        return Bottleneck(cause="too_few_relays", evidence=usage, remedy=remedy)
    return _unknown(usage)


def _rate_limit(total: Load, relays: int, limit: LimitState | None) -> Bottleneck | None:
    if limit is None or not limit.is_recent:
        return None
    # Workers with slow sends never wait for the rate, although it decides the size of their batches.
    is_at_rate = limit.waits and limit.rate and total.messages >= 0.8 * (limit.slowed_to or limit.rate)
    min_limited_fraction = 0.2 if limit.waits else DOMINANT_FRACTION
    if not is_at_rate and total.limited_s < min_limited_fraction * relays:
        return None
    evidence = (
        f"The sink sends {total.messages:,.1f} messages per second, and {limit.waits or 'mostly waits for its limit'}"
    )
    remedy = "If the receiver can take more, raise the sink's rate"
    if limit.has_window and (limit.rate is None or limit.waits == limit.window_reason):
        remedy = "Add consumers at the broker, or raise the sink's window"
    elif limit.slowed_to:
        remedy = "The rate recovers by itself, unless the receiver keeps throttling or failing"
    return Bottleneck(cause="rate_limit", evidence=evidence, remedy=remedy)


def _hot_key(sample: TopKey, times: str) -> Bottleneck:
    evidence = (
        f"The key has {sample.messages:,} of {sample.sampled:,} sampled messages, which must be sent in order. {times}"
    )
    remedy = "More workers or relays will not help. Spread these messages over more keys, or make each send faster"
    if sample.fair_by is None:
        remedy += '. To keep other keys from waiting behind it, set fair_by = "{key}" and run relay apply'
    return Bottleneck(cause="hot_key", evidence=evidence, remedy=remedy, key=sample.key)


def _unknown(evidence: str) -> Bottleneck:
    return Bottleneck(
        cause="unknown", evidence=evidence, remedy="Check the relays' logs, and whether they get enough CPU"
    )


def _has_comparable_size(sink: SinkStats) -> bool:
    return not (sink.backlog and (sink.backlog.is_minimum or sink.backlog.is_stale))


def _add_trend(bottleneck: Bottleneck, sink: SinkStats, previous_stats: StoredStats) -> None:
    """Compare the backlog with its size up to `TREND_S` ago."""
    previous_sink = next((stats for stats in previous_stats.snapshot.sinks if stats.name == sink.name), None)
    if previous_sink is None or "due" in (*sink.uncounted, *previous_sink.uncounted):
        return
    # Due and claimed messages are counted one after the other, so a first claim in between is in neither number.
    if sink.claimed and not (previous_sink.claimed or previous_sink.delivered):
        return
    if _has_comparable_size(sink) and not _has_comparable_size(previous_sink):
        return
    now = previous_stats.at + previous_stats.age_seconds
    previous_sizes = previous_sink.bottleneck.sizes if previous_sink.bottleneck else ()
    recent_sizes = [sample for sample in previous_sizes if sample[0] > now - TREND_S]
    bottleneck.sizes = [*recent_sizes, (previous_stats.at, previous_sink.backlog_size)]
    sampled_at, size = bottleneck.sizes[0]
    change = sink.backlog_size - size
    if not _has_comparable_size(sink):
        return
    # Rows that have moved since their table was counted are in both numbers.
    rows = sink.backlog.rows if sink.backlog else 0
    messages = sink.backlog.messages if sink.backlog else 0
    if rows and (now - sampled_at < MIN_TABLE_TREND_S or abs(change) <= min(rows, messages)):
        return
    # A small change of an estimate may be the sample's error.
    if now > sampled_at and (sink.is_exact("due") or abs(change) > 0.02 * size):
        if change > 0:
            bottleneck.trend = "growing"
        elif change < 0:
            bottleneck.trend = "shrinking"
        else:
            bottleneck.trend = "steady"
        bottleneck.growth_per_second = round(change / (now - sampled_at), 2)
