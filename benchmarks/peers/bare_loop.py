"""A tuned bare loop from a table to Kafka: no order, no retries, no leases, and a transaction that spans the send.

Arguments: the database's URL, Kafka's bootstrap servers, the topic.
"""

import gc
import sys
import time

import psycopg
from confluent_kafka import Producer

TAKE = """
delete from outbox where ctid = any(array(select ctid from outbox order by id limit 10000 for update skip locked))
returning message_id::text::bytea, key::bytea, convert_to(payload::text, 'UTF8')
"""
IDLE_S = 0.02


def main(url: str, servers: str, topic: str) -> None:
    failures: list[object] = []
    producer = Producer({
        "bootstrap.servers": servers, "enable.idempotence": True, "compression.type": "lz4",
        "partitioner": "murmur2_random",
        "linger.ms": 10_000,  # Nothing leaves before the flush, so each partition gets one request.
        "delivery.report.only.error": True, "on_delivery": lambda error, _record: failures.append(error),
    })  # fmt: skip
    producer.list_topics(topic, timeout=30)
    gc.disable()
    with psycopg.connect(url, options="-c enable_seqscan=off -c jit=off") as conn:
        while True:
            rows = conn.execute(TAKE, binary=True).fetchall()
            for message_id, key, payload in rows:
                producer.produce(topic, payload, key, headers=[("id", message_id)])
            if producer.flush(60) or failures:
                sys.exit(f"not delivered: {failures[:1]}")
            conn.commit()
            if not rows:
                time.sleep(IDLE_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
