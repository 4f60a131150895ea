"""The poller that a team writes itself: it locks rows, sends them, waits for Kafka, marks them and commits.

It has no retry schedule, dead letters or failure isolation. Arguments: the database URL, Kafka's address and the topic.
"""

import sys
import time

import psycopg
from confluent_kafka import Producer

LOCK = """
select id, topic, created_at::text, aggregate_id, payload::text from events where published_at is null
 order by id limit 1000 for update skip locked
"""
MARK = "update events set published_at = now() where id = any (%s::bigint[])"


def poll(url: str, bootstrap: str, topic: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "compression.type": "lz4"})
    # A new table has no statistics, and a bad plan would flatter the bridge.
    options = "-c enable_seqscan=off -c enable_bitmapscan=off"
    with psycopg.connect(url, application_name="poller", options=options) as conn:
        while True:
            rows = conn.execute(LOCK).fetchall()
            for row_id, kind, created_at, key, payload in rows:
                headers = {"message_id": str(row_id), "kind": kind, "created_at": created_at}
                producer.produce(topic, payload, key, headers=headers)
            if rows:
                producer.flush()
                conn.execute(MARK, [[row_id for row_id, *_ in rows]])
            conn.commit()
            if not rows:
                time.sleep(0.005)


if __name__ == "__main__":
    poll(*sys.argv[1:])
