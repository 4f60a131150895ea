"""A worker of the tutorial's jobs table with its reaper (`work`), and a Kafka consumer of the same jobs (`consume`)."""

import json
import os
import sys
import time

CLAIM = """
update jobs set status = 'running', attempts = attempts + 1, leased_until = now() + interval '3 s'
 where id = (select id from jobs where status = 'pending' and run_at <= now() order by run_at, id limit 1
                for update skip locked)
returning id, attempts, payload
"""
FINISH = """
with finished as (
  update jobs set status = 'done', leased_until = null where id = %s and attempts = %s and status = 'running'
  returning id
)
insert into ran select %s from finished
"""
REAP = "update jobs set status = 'pending', leased_until = null where status = 'running' and leased_until < now()"


def work():
    import psycopg

    with psycopg.connect(os.environ["RELAY_DATABASE_URL"], autocommit=True) as conn:
        while True:
            if job := conn.execute(CLAIM).fetchone():
                time.sleep(0.01)
                conn.execute(FINISH, (job[0], job[1], job[2]["order"]))
            else:
                conn.execute(REAP)
                time.sleep(0.02)


def consume(brokers, topic):
    import redis
    from confluent_kafka import Consumer

    notes = redis.Redis.from_url(os.environ["REDIS_URL"])
    options = {"group.id": topic, "group.instance.id": "one", "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": brokers, **options, "enable.auto.commit": False})
    consumer.subscribe([topic], on_assign=lambda *_: notes.set("started", 1))
    while True:
        if records := [one for one in consumer.consume(100, 0.2) if not one.error()]:
            notes.rpush("receipts", *(json.loads(one.value())["order"] for one in records))
            consumer.commit(asynchronous=False)


if __name__ == "__main__":
    {"work": work, "consume": consume}[sys.argv[1]](*sys.argv[2:])
