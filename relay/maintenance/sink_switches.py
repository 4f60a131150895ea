"""Advances and ends sink switches, bucket by bucket. The schema, the log and command output call them hand-overs.

`relay apply` begins a switch when routes move buckets of keys from one ordered sink to another. Until the old sink
has sent a bucket's messages, claims of the new sink park its keys (`waiting` in `sql/maintenance/sink_switches.sql`).

If the old sink has consumers, a bucket also waits for those consumers. A job that they store in the outbox meanwhile
gets an id from before the switch (`relay.reserve_ids`), so the job precedes all messages of the new routes.
"""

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
"""The maximum number of messages of the old sink that one run reads, for each switch."""
MAX_KEYS = 10_000
"""The maximum number of keys that one run releases, for each switch."""

_FAILURES = (SinkUnavailable, RelayError, BadOption)
_SentBuckets = tuple[int, str, list[int]]
"""A switch's id, its new sink, and the buckets that wait only for consumers."""


def advance(database: Database) -> int:
    """Release the new sink's keys in the buckets that the old sink has finished, for every sink switch.

    A switch is deleted once nothing waits for it. Returns the number of released keys.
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
    """Watch the consumers of a switch's old sink, until the thread is told to stop.

    A bucket is marked as finished once the old sink has sent its messages and the consumers have processed them. The
    new sink may then send the bucket's keys.

    Args:
        wait: waits this many seconds; returns True if the thread must stop.
    """
    sink = settings.sink_class(settings.config)
    with closing(database):
        while not wait(POLL_INTERVAL_S):
            try:
                switches = _sent_buckets(database, settings)
                if switches and not _finish_buckets(database, settings, sink, switches, wait):
                    return
            except _FAILURES as error:
                _log_failure(settings, error)
                wait(FAILURE_WAIT_S)


def check_consumers_once(database: Database, settings: SinkSettings) -> bool:
    """Run one round of `follow_consumers` without waiting. Return whether any bucket was finished."""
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
    """Wait until the consumers have read the broker's current messages, and mark the sent buckets as finished.

    A bucket stays unfinished while one of its jobs runs or waits in a consumer's sink. Returns False if the thread must
    stop.
    """
    consumers = settings.ordered_consumers
    with closing(ConsumersCheckpoint(sink, consumers)) as checkpoint:
        while True:
            waiting_switches = []
            for switch_id, new_sink, buckets in switches:
                # If the new sink is itself a consumer, it orders old and new messages by id. The other consumers never
                # see the keys' later messages, so the switch need not wait for them.
                awaited_consumers = [new_sink] if new_sink in consumers else list(consumers)
                if not checkpoint.is_passed_by(awaited_consumers):
                    waiting_switches.append((switch_id, new_sink, buckets))
                    continue
                # A consumer stores a job before acknowledging it, so this query misses no job.
                finished = set(buckets)
                for name in set(awaited_consumers) - {new_sink}:
                    params = {"id": switch_id, "sink": name, "messages": MAX_MESSAGES}
                    finished.difference_update(
                        database.query(statement("maintenance/sink_switches/unrun"), params)[0][0]
                    )
                params = {"id": switch_id, "unsent": None, "consumed": sorted(finished)}
                database.run(statement("maintenance/sink_switches/advance"), params)
            switches = waiting_switches
            if not switches:
                return True
            if wait(POLL_INTERVAL_S):
                return False


def _log_failure(settings: SinkSettings, error: Exception) -> None:
    text = "the position of the consumers cannot be read"
    log.warning(text, code="handover_failed", sink=settings.name, reason=str(error))
