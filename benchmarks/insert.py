"""What an insert costs: with and without routing, and for a single row against a plain table."""

import statistics
import tempfile
import time
from operator import truediv
from pathlib import Path

from benchmarks.report import Report
from benchmarks.stage import PAYLOAD_BYTES, Stage, cpu_of, stage

ROWS = 20_000
ROUNDS = 15
STATEMENTS = 500
SINGLE_ROW_ROUNDS = 60

CONFIGURATION = """
[sinks.emails]
type = "memory"
[sinks.orders]
type = "memory"
order = "key"
[sinks.audit]
type = "memory"
[[routes]]
kind = "order.*"
sink = "orders"
[[routes]]
kind = "audit.*"
sink = "audit"
[[routes]]
kind = "Send*"
sink = "emails"
"""

# Three columns more or less in the list would be measured too, so both give the same ones.
STATEMENT = """
insert into relay.outbox (sink, shard, kind, key, payload, message_id)
select %(sink)s, %(shard)s, 'SendReceipt', n::text, json_build_array(n, repeat('x', %(bytes)s)), gen_random_uuid()
  from generate_series(1, %(rows)s) n
"""
PLAIN_TABLE = "create table plain (id uuid primary key default gen_random_uuid(), kind text, key text, payload json)"
# The least that a routed insert can cost with the outbox's indexes.
BARE_OUTBOX = """
create table bare_outbox (like relay.outbox including all);
create function route_all() returns trigger language plpgsql
  as $$ begin new.sink := 'orders'; new.shard := 0::smallint; return new; end $$;
create trigger route_all before insert on bare_outbox for each row execute function route_all()
"""
ONE_ROW = "insert into {table} (kind, key, payload) values ('order.made', %s, %s::json)"


def main() -> None:
    report = Report("insert")
    for postgres in (15, 18):
        with tempfile.TemporaryDirectory() as folder, stage(postgres, CONFIGURATION, Path(folder)) as here:
            plain, routed = [], []
            for _ in range(ROUNDS):
                plain.append(seconds(here, "emails", 0))
                routed.append(seconds(here, None, None))
            for what, times in (("plain", plain), ("routed", routed)):
                value = min(times) / ROWS * 1e6
                report.add(f"{what} insert, {ROWS} rows a statement, PostgreSQL {postgres}", value, "µs/row")
            report.add(
                f"routed insert against plain, PostgreSQL {postgres}", min(routed) / min(plain), "times",
                versus=f"the same rows with sink and shard given, best of {ROUNDS}", at_most=1.4,
            )  # fmt: skip
            single_rows(report, here, postgres)
    report.finish()


def single_rows(report: Report, here: Stage, postgres: int) -> None:
    """PostgreSQL prepares a table's defaults, trigger conditions and index conditions again for each statement."""
    here.conn.execute(PLAIN_TABLE)
    here.conn.execute(BARE_OUTBOX)
    here.conn.execute("set synchronous_commit = off")
    backend, payload = here.conn.info.backend_pid, '"' + "x" * (PAYLOAD_BYTES - 2) + '"'
    cpu_s: dict[str, list[float]] = {"relay.outbox": [], "bare_outbox": [], "plain": []}
    for table in [*cpu_s] * SINGLE_ROW_ROUNDS:
        before = cpu_of(backend)
        for number in range(STATEMENTS):
            here.conn.execute(ONE_ROW.format(table=table), [str(number), payload], prepare=True)
        cpu_s[table].append(cpu_of(backend) - before)
    for table, times in cpu_s.items():
        report.add(
            f"server CPU, one row into {table}, PostgreSQL {postgres}",
            statistics.median(times) / STATEMENTS * 1e6,
            "µs",
        )
    # Round by round, because the machine's speed changes within seconds.
    ratio, floor = (
        statistics.median(map(truediv, cpu_s[table], cpu_s["plain"], strict=False))
        for table in ("relay.outbox", "bare_outbox")
    )
    # The pass mark finds a regression: it is a quarter above the ratio in docs/reference/benchmarks.md.
    report.add(f"one row against a plain table, PostgreSQL {postgres}", ratio, "times", at_most=2.9)
    report.add(f"the same with a trigger that only sets two constants, PostgreSQL {postgres}", floor, "times")


def seconds(here: Stage, sink: str | None, shard: int | None) -> float:
    here.empty()
    params = {"sink": sink, "shard": shard, "bytes": PAYLOAD_BYTES - 15, "rows": ROWS}
    started = time.perf_counter()
    here.conn.execute(STATEMENT, params)
    return time.perf_counter() - started


if __name__ == "__main__":
    main()
