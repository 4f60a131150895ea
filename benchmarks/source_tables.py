"""The latency of an idle relay from each kind of source table, beside that from `relay.outbox`."""

from __future__ import annotations

import json
import random
import statistics
import sys
import time
from collections import defaultdict
from contextlib import closing

import psycopg
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from benchmarks.report import Report, arguments
from benchmarks.stage import SERVER
from tests.servers import kafka
from tests.servers.base import run_server
from tests.servers.packages import run_quietly
from tests.servers.postgres import new_cluster

TABLES = """
create table triggered (id uuid default gen_random_uuid(), aggregateid text, type text, payload json);
create trigger relay after insert on triggered for each row execute function relay.accept_debezium();
create table notifying (id bigserial primary key, aggregateid text, type text, payload json);
create trigger relay_wake after insert on notifying execute function relay.wake_adoption();
create table polled (like notifying including all);
"""
SOURCES = {
    "relay.outbox": "relay.outbox (key, kind, payload)",
    "a table with relay.accept_debezium": "triggered (aggregateid, type, payload)",
    "an adopted table with relay.wake_adoption": "notifying (aggregateid, type, payload)",
    "an adopted table without a trigger": "polled (aggregateid, type, payload)",
}
ADOPTION = {"library": "table", "sink": "events", "native_workers": "none", "kind": "type", "key": "aggregateid"}
PAYLOAD = json.dumps({"text": "x" * 288})
IDLE_S = (0.5, 1.0)
"""The bounds of the pause before each row. A round over all sources then lets each adoption's polls slow down."""


def main() -> None:
    parser = arguments("source_tables")
    parser.add_argument("--rows", type=int, default=30, help="rows of each source (default: 30)")
    options = parser.parse_args()
    report = Report("source_tables", check=options.check)
    for source, seconds in measure(options.rows).items():
        is_prompt = "without" not in source
        report.add(
            f"{source}: median latency", statistics.median(seconds) * 1e3, "ms", at_most=100 if is_prompt else None
        )
        report.add(f"{source}: longest latency", max(seconds) * 1e3, "ms")
    report.finish()


def measure(rows: int) -> dict[str, list[float]]:
    """Return, by source, the seconds from before each insert until a consumer has its record."""
    with kafka.new_cluster() as brokers, new_cluster() as cluster, cluster.run(**SERVER):
        topic, relay = brokers.new_topic(), (sys.executable, "-P", "-m", "relay")
        sink = {"type": "kafka", "topic": topic, "order": "key", "client": brokers.client}
        settings = {
            "RELAY_DATABASE_URL": cluster.url(),
            "RELAY_SINKS": json.dumps({"events": sink}),
            "RELAY_ROUTES": json.dumps([{"kind": "*", "sink": "events"}]),
            "RELAY_ADOPT": json.dumps({table: ADOPTION | {"table": table} for table in ("notifying", "polled")}),
        }
        run_quietly(*relay, "migrate", **settings)
        with (
            psycopg.connect(cluster.url(), autocommit=True) as conn,
            closing(Consumer({**brokers.client, **kafka.QUIET, "group.id": topic})) as consumer,
        ):
            conn.execute(TABLES)
            run_quietly(*relay, "apply", **settings)
            consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
            found, pauses = defaultdict(list), random.Random(1)
            with run_server([*relay, "run"], ready=lambda: True, env=settings):
                for _ in range(rows + 1):
                    for source, target in SOURCES.items():
                        time.sleep(pauses.uniform(*IDLE_S))
                        began = time.perf_counter()
                        conn.execute(f"insert into {target} values ('42', 'paid', %s)".encode(), [PAYLOAD])
                        while not consumer.poll(0.1):
                            assert time.perf_counter() - began < 60, f"the row of {source} has not arrived"
                        found[source].append(time.perf_counter() - began)
    # The first round waits for the relay's start.
    return {source: seconds[1:] for source, seconds in found.items()}


if __name__ == "__main__":
    main()
