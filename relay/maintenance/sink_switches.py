"""Advances and ends sink switches, bucket by bucket. The schema, the log and command output call them hand-overs.

`relay apply` begins a switch when routes move buckets of keys from one ordered sink to another. Until the old sink
has sent a bucket's messages, claims of the new sink park its keys (`waiting` in `sql/maintenance/sink_switches.sql`).

If the old sink has consumers, a bucket also waits for them. What they store in the outbox meanwhile gets an id from
before the switch (`relay.reserve_ids`), so it comes before all that the new routes write.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing

from relay.basics.statements import statement
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import RelayError
from relay.maintenance.consumers_checkpoint import ConsumersCheckpoint
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log
from sinks.base import BadOption, Sink, SinkUnavailable

POLL_INTERVAL_S = 2.0
FAILURE_WAIT_S = 10.0
MAX_MESSAGES = 100_000
"""The most messages of the old sink that one run reads, for each switch."""
MAX_KEYS = 10_000
"""The most keys that one run releases, for each switch."""

_FAILURES = (SinkUnavailable, RelayError, BadOption)
_SentBuckets = tuple[int, str, list[int]]
"""A switch's id, its new sink, and the buckets that wait only for consumers."""


def advance(database: Database) -> int:
    """For every sink switch, end the wait of the new sink's keys in buckets that the old sink has finished, and delete
    the switch once none is left. Return the number of keys.
    """
    released = 0
    for (switch_id,) in database.query(statement("maintenance/sink_switches/list")):
        params = {"id": switch_id, "messages": MAX_MESSAGES, "keys": MAX_KEYS}
        ((unsent,),) = database.query(statement("maintenance/sink_switches/unsent"), params)
        database.run(statement("maintenance/sink_switches/advance"), {**params, "unsent": unsent, "consumed": []})
        released += database.run(statement("maintenance/sink_switches/release"), params)
        database.run(statement("maintenance/sink_switches/end"), params)
    return released


class SinkSwitches(MaintenanceJob):
    """Advances every sink switch: releases the keys that the old sink has finished."""

    name = "handovers"
    interval_s = POLL_INTERVAL_S
    max_interval_s = 60.0  # A run reads the old sink's backlog.

    def run(self) -> Result:
        return Result(next_run_s=0 if advance(self.database) else None)


def follow_consumers(database: Database, settings: SinkSettings, wait: Callable[[float], bool]) -> None:
    """Until told to stop, watch a sink that awaits consumers and is the old sink of a sink switch. Mark the buckets
    that it has sent as finished once its consumers are done with them, so that the new sink may send their keys.

    Args:
        wait: waits this many seconds; returns True if the thread must stop.
    """
    sink = settings.sink_class(settings.config)
    with closing(database):
        while not wait(POLL_INTERVAL_S):
            try:
                if (switches := _sent_buckets(database, settings)) and not _finish_buckets(
                    database, settings, sink, switches, wait
                ):
                    return
            except _FAILURES as error:
                _log_failure(settings, error)
                wait(FAILURE_WAIT_S)


def look_at_consumers(database: Database, settings: SinkSettings) -> bool:
    """Do once what `follow_consumers` does, without waiting. Return whether buckets have been finished."""
    if not (switches := _sent_buckets(database, settings)):
        return False
    try:
        _finish_buckets(database, settings, settings.sink_class(settings.config), switches, lambda _: True)
    except _FAILURES as error:
        _log_failure(settings, error)
    return _sent_buckets(database, settings) != switches


def _sent_buckets(database: Database, settings: SinkSettings) -> list[_SentBuckets]:
    return database.query(statement("maintenance/sink_switches/sent"), {"sink": settings.name})


def _finish_buckets(
    database: Database,
    settings: SinkSettings,
    sink: Sink,
    switches: Sequence[_SentBuckets],
    wait: Callable[[float], bool],
) -> bool:
    """Mark the `switches` buckets as finished, once the consumers have read all that the broker holds now, except those
    with a job that still runs or waits in a consumer's sink. Return False if the thread must stop.
    """
    consumers = settings.ordered_consumers
    with closing(ConsumersCheckpoint(sink, consumers)) as checkpoint:
        while True:
            waiting_switches = []
            for switch_id, new_sink, buckets in switches:
                # A consumer that gets the keys orders them by id. The other consumers never see their next messages.
                awaited_consumers = [new_sink] if new_sink in consumers else list(consumers)
                if not checkpoint.is_passed_by(awaited_consumers):
                    waiting_switches.append((switch_id, new_sink, buckets))
                    continue
                # A consumer stores a job before it acknowledges it, so none is missed here.
                finished = set(buckets)
                for name in set(awaited_consumers) - {new_sink}:
                    params = {"id": switch_id, "sink": name, "messages": MAX_MESSAGES}
                    finished.difference_update(
                        database.query(statement("maintenance/sink_switches/unrun"), params)[0][0]
                    )
                params = {"id": switch_id, "unsent": None, "consumed": sorted(finished)}
                database.run(statement("maintenance/sink_switches/advance"), params)
            if not (switches := waiting_switches):
                return True
            if wait(POLL_INTERVAL_S):
                return False


def _log_failure(settings: SinkSettings, error: Exception) -> None:
    text = "the position of the consumers cannot be read"
    log.warning(text, code="handover_failed", sink=settings.name, reason=str(error))
