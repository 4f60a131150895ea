"""What each mechanism saves that decides where a scan starts: buffers for a delivery, with it and without it."""

from __future__ import annotations

import tempfile
from contextlib import AbstractContextManager, closing, nullcontext
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import psycopg

from benchmarks.report import Report
from benchmarks.stage import Stage, stage
from relay.claims.open_claims import OpenClaims
from relay.claims.priority.ordinary_rows import OrdinaryRows
from relay.claims.queue import Queue
from relay.claims.watermarks import Watermarks
from sinks.base import DELIVERED

MESSAGES, SMALL_CLAIMS, MEASURED = 20_000, 1000, 50
CONFIGURATION = """
sinks.rows = { type = "memory" }
sinks.keys = { type = "memory", order = "key" }
"""
WRITE = """
insert into relay.outbox (sink, kind, key, priority, payload)
select %s, 'made', n::text, %s, to_json(repeat('x', 300)) from generate_series(1, %s) n
"""
BUFFERS = "select sum(pg_stat_get_blocks_fetched(oid))::bigint from pg_class where relnamespace = 'relay'::regnamespace"


class Case(NamedTuple):
    """A mechanism, the way to switch it off, and the load in which it matters."""

    name: str
    off: AbstractContextManager[object]
    sink: str = "rows"
    all_scans_full: bool = False
    open_writer: bool = False
    priority: str | None = None
    low_backlog: int = 0


CASES = (
    Case("the bound of open claims", patch.object(OpenClaims, "saw")),
    Case("watermarks, ordered", patch.object(Watermarks, "advance"), sink="keys"),
    Case(
        "watermarks, full scans",
        patch.object(Watermarks, "advance"),
        all_scans_full=True,
    ),
    Case("the start hint", patch("relay.claims.start_hint.FULL_SCAN_SHARE", 1.0), open_writer=True),
    Case(
        "the hints of groups",
        patch("relay.claims.priority.groups.MAX_HINTS", 0),
        priority="high",
        low_backlog=MESSAGES,
    ),
    Case(
        "the cursor of ordinary messages",
        patch.object(OrdinaryRows, "cursors", property(lambda _: [0], lambda *_: None), create=True),
        low_backlog=MESSAGES,
    ),
)


def main() -> None:
    report = Report("scan_starts")
    with tempfile.TemporaryDirectory() as folder, stage(15, CONFIGURATION, Path(folder), fsync="off") as here:
        for case in CASES:
            for state, switch in (("with", nullcontext()), ("without", case.off)):
                # The timers are set so that the result does not depend on the machine's speed.
                timers = patch.multiple(
                    "relay.claims.watermarks", ADVANCE_INTERVAL_S=0, SCAN_INTERVAL_S=0, MAX_TIME_SHARE=1e9
                )
                share = 1.0 if case.all_scans_full else 1e-9
                with timers, patch.multiple("relay.claims.start_hint", FULL_SCAN_SHARE=share), switch:
                    report.add(f"{case.name}: {state}", buffers(here, case), "buffers/delivery")
    report.finish()


def buffers(here: Stage, case: Case) -> float:
    """Deliver `MESSAGES` beside an old snapshot. Return the buffers that a claim of one and its settle read then."""
    here.empty()
    with psycopg.connect(here.url) as holder, closing(here.claims(case.sink)) as queue:
        holder.execute("select pg_current_xact_id()")
        if case.open_writer:
            holder.execute(WRITE, [case.sink, None, 1])
        here.conn.execute(WRITE, [case.sink, "low", case.low_backlog])
        here.conn.execute(WRITE, [case.sink, case.priority, MESSAGES + 2 * SMALL_CLAIMS])
        deliver(queue, MESSAGES // 1000, 1000)
        deliver(queue, SMALL_CLAIMS, 1)
        before = read_so_far(queue)
        deliver(queue, MEASURED, 1)
        return (read_so_far(queue) - before) / MEASURED


def deliver(queue: Queue, claims: int, messages: int) -> None:
    for _ in range(claims):
        claim = queue.claim(messages)
        assert claim
        queue.settle(claim, queue.decide(claim, [DELIVERED] * len(claim.messages)))


def read_so_far(queue: Queue) -> int:
    queue.database.query("select pg_stat_force_next_flush()")
    return int(queue.database.query(BUFFERS)[0][0])


if __name__ == "__main__":
    main()
