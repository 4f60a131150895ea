"""Advances and ends sink switches, bucket by bucket. The schema, the log and command output call them hand-overs.

`relay apply` begins a switch when routes move buckets of keys from one ordered sink to another. Until the old sink
has sent a bucket's messages, claims of the new sink park its keys (`waiting` in `sql/sink_switches.sql`).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

from relay.config.interpolation import BadReference
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import RelayError
from relay.log import log
from relay.maintenance.job import Job, Result
from relay.statements import statement
from sinks.base import Sink, SinkUnavailable
from sinks.receipts import Consumed

POLL_INTERVAL_S = 2.0
FAILURE_WAIT_S = 10.0
MAX_MESSAGES = 100_000
"""The most messages of the old sink that one run reads, for each switch."""
MAX_KEYS = 10_000
"""The most keys that one run releases, for each switch."""


def advance(database: Database) -> int:
    """For every sink switch, end the wait of the new sink's keys in buckets that the old sink has finished, and delete
    the switch once none is left. Return the number of keys.
    """
    released = 0
    for (number,) in database.query(statement("sink_switches/list")):
        params = {"id": number, "messages": MAX_MESSAGES, "keys": MAX_KEYS}
        ((unsent,),) = database.query(statement("sink_switches/unsent"), params)
        database.run(statement("sink_switches/advance"), {**params, "unsent": unsent, "consumed": []})
        released += database.run(statement("sink_switches/release"), params)
        database.run(statement("sink_switches/end"), params)
    return released


class SinkSwitches(Job):
    """Advances every sink switch: releases the keys that the old sink has finished."""

    name = "handovers"
    interval_s = POLL_INTERVAL_S
    max_interval_s = 60.0  # A run reads the old sink's backlog.

    def run(self) -> Result:
        return Result(next_run_s=0 if advance(self.database) else None)


def follow_consumers(
    database: Database, settings: SinkSettings, wait: Callable[[float], bool], renew: Callable[[Sink], Sink]
) -> None:
    """Until told to stop, watch a sink with `consumer_groups` that is the old sink of a sink switch. Mark the buckets
    that it has sent as finished once its consumers have read them, so that the new sink may send their keys.

    Args:
        wait: waits this many seconds; returns True if the thread must stop.
        renew: returns the given sink, or a new one if its secrets have changed.
    """
    sink = settings.sink_class(settings.config)
    with closing(database):
        while isinstance(sink, Consumed) and not wait(POLL_INTERVAL_S):
            try:
                if sent := database.query(statement("sink_switches/sent"), {"sink": settings.name}):
                    sink = renew(sink)
                    if not _wait_for_consumers(sink, wait):
                        return
                for number, buckets in sent:
                    database.run(
                        statement("sink_switches/advance"), {"id": number, "unsent": None, "consumed": buckets}
                    )
            except (SinkUnavailable, RelayError, BadReference) as error:
                log.warning(
                    "the position of the consumers cannot be read",
                    code="handover_failed",
                    sink=settings.name,
                    reason=str(error),
                )
                wait(FAILURE_WAIT_S)


def _wait_for_consumers(sink: Sink, wait: Callable[[float], bool]) -> bool:
    """Wait until the consumers have read all that the broker holds now. Return False if the thread must stop."""
    with closing(sink):
        if isinstance(sink, Consumed):
            has_passed = sink.checkpoint()
            while not has_passed():
                if wait(POLL_INTERVAL_S):
                    return False
    return True
