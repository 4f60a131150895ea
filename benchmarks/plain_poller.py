"""The poller that a team writes itself, as the baseline of `benchmarks.bridge`. It has no retries or isolation."""

import json
import sys
import time
from contextlib import contextmanager

import psycopg
from confluent_kafka import Producer

from benchmarks.deployed import ROOT, sql
from tests.servers.base import run_server
from tests.servers.postgres import migrate, new_database
from tests.servers.profile import NETWORK

LOCK = """
select id, topic, created_at::text, aggregate_id, payload::text from events where published_at is null
 order by id limit 1000 for update skip locked
"""
MARK = "update events set published_at = now() where id = any (%s::bigint[])"


def poll(url, sink):
    producer = Producer({**sink["client"], "enable.idempotence": True, "compression.type": "lz4"})
    # A new table has no statistics, and a bad plan would flatter the bridge.
    with psycopg.connect(url, options="-c enable_seqscan=off -c enable_bitmapscan=off") as conn:
        while True:
            rows = conn.execute(LOCK).fetchall()
            for row_id, kind, created_at, key, payload in rows:
                headers = {"message_id": str(row_id), "kind": kind, "created_at": created_at}
                producer.produce(sink["topic"], payload, key, headers=headers)
            if rows:
                producer.flush()
                conn.execute(MARK, [[row_id for row_id, *_ in rows]])
            conn.commit()
            if not rows:
                time.sleep(0.005)


@contextmanager
def running(postgres, sink, tables):
    """The URL of a new database with these tables, whose `events` a poller in another process sends to Kafka."""
    with new_database(postgres) as url, NETWORK.to_database(url) as distant_url:
        migrate(url)
        sql(url, f"{tables}; drop trigger relay_wake on events")
        command = [sys.executable, "-m", "benchmarks.plain_poller", distant_url, json.dumps(sink)]
        with run_server(command, ready=lambda: True, cwd=ROOT):
            yield url


if __name__ == "__main__":
    poll(sys.argv[1], json.loads(sys.argv[2]))
