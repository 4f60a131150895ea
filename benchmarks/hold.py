"""What a hold of half of a backlog costs the other half, and whether everything arrives in order after its release."""

from __future__ import annotations

import tempfile
import time
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from statistics import median

from benchmarks.order import CONFIGURATION
from benchmarks.report import Report, arguments
from benchmarks.stage import PAYLOAD_BYTES, Stage, stage
from relay.admin import holds
from relay.admin.messages import Filters
from relay.claims.stuck import unpark_due_keys
from relay.database.connection import Database
from relay.process.maintenance import UNPARK_KEYS
from sinks.base import DELIVERED, Message

MESSAGES = 100_000
"""Held ones, and as many others."""
HELD = Filters(kind="invoice.*")
WRITE = """
insert into relay.outbox (sink, kind, key, payload)
select %(sink)s, kind, kind || n %% 1000, json_build_array(n, repeat('x', %(bytes)s))
  from generate_series(1, %(messages)s) n cross join unnest(%(kinds)s::text[]) kind
 order by n
"""


def main() -> None:
    parser = arguments("hold")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    report = Report("hold", check=options.check)
    with (
        tempfile.TemporaryDirectory() as folder,
        stage(18, CONFIGURATION, Path(folder)) as here,
        closing(Database(here.url, brief=True)) as database,
    ):
        for sink, name in (("rows", "without order"), ("keys", "with order")):
            measure(report, here, database, sink, name, options.rounds)
    report.finish()


def measure(report: Report, here: Stage, database: Database, sink: str, name: str, rounds: int) -> None:
    """Rounds alone and beside the hold in turn. By CPU time, of the server and of this process."""
    alone, beside, parking = [], [], []
    for _ in range(rounds):
        here.conn.execute("truncate relay.holds")
        write(here, sink, "order.made")
        alone.append(rate(here, sink))
        write(here, sink, "order.made", "invoice.sent")
        started = time.perf_counter()
        hold = holds.begin(database, HELD, "a benchmark", None)
        assert sum(holds.park(database, hold, holds.due(database, HELD)[1])) == MESSAGES
        parking.append(time.perf_counter() - started)
        beside.append(rate(here, sink))
    report.add(f"{name}: to hold {MESSAGES:,} messages", median(parking), "s")
    report.add(f"{name}: other messages alone", max(alone), "messages/s of CPU")
    ratio = max(beside) / max(alone)
    report.add(f"{name}: other messages beside the hold", ratio, "times", versus="alone, same run", at_least=0.9)
    holds.end(database, None)
    sent = deliver(here, sink, database)
    report.add(
        f"{name}: lost or left after the release", MESSAGES - len({one.id for one in sent}), "messages", at_most=0
    )
    report.add(f"{name}: out of order after the release", overtaken(sent), "messages", at_most=0)


def write(here: Stage, sink: str, *kinds: str) -> None:
    here.empty()
    here.conn.execute(WRITE, {"sink": sink, "kinds": list(kinds), "messages": MESSAGES, "bytes": PAYLOAD_BYTES - 15})


def rate(here: Stage, sink: str) -> float:
    with closing(here.claims(sink)) as queue:
        used, passed = here.server_cpu() + time.process_time(), 0
        while passed < MESSAGES:
            if claim := queue.claim(1000):
                assert not any(row.hold for row in claim.rows)
                queue.settle(claim, queue.decide(claim, [DELIVERED] * len(claim.rows)))
                passed += len(claim.rows)
        return MESSAGES / (here.server_cpu() + time.process_time() - used)


def deliver(here: Stage, sink: str, database: Database) -> list[Message]:
    """All that is left, in the order in which a broker would get it."""
    sent: list[Message] = []
    with closing(here.claims(sink)) as queue:
        while (unpark_due_keys(database, UNPARK_KEYS), claim := queue.claim(1000)) != (0, None):
            if claim:
                sent += claim.messages
                queue.settle(claim, queue.decide(claim, [DELIVERED] * len(claim.rows)))
    return sent


def overtaken(sent: list[Message]) -> int:
    highest: defaultdict[str | None, int] = defaultdict(int)
    late = 0
    for message in sent:
        late += message.id < highest[message.key]
        highest[message.key] = max(highest[message.key], message.id)
    return late


if __name__ == "__main__":
    main()
