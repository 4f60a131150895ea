"""Consumers on the real client libraries. Arguments: the broker's type, the behaviour, Redis's URL, and JSON options.

Each notes in that Redis that it has `started`, and appends the number of each finished job to the list `ran`.
"""

import json
import os
import signal
import sys
from contextlib import suppress

import redis


def work(number):
    if behaviour == "crashing":
        os.kill(os.getpid(), signal.SIGKILL)
    if behaviour == "failing":
        raise KeyError("card 4111")
    notes.rpush("ran", number)


def celery(records=True, prefix="", backend=None, database=None):
    from celery import Celery, signals

    if database:
        from relay.celery import Celery

    app = Celery(broker=url, backend=backend, broker_transport_options={"global_keyprefix": prefix})
    app.conf.outbox_database = database
    app.task(name="Send")(work)

    @app.task(name="Flaky", bind=True)
    def flaky(self, number):
        if not self.request.retries:
            raise self.retry(exc=KeyError(), countdown=3600 if database else 0)

    @app.task(name="Elsewhere", bind=True)
    def elsewhere(self, number):
        raise self.retry(exc=KeyError(), countdown=0, queue="slow", priority=6)

    @app.task(name="Long")
    def long(number):
        notes.rpush("began", number)
        # One long wait would exceed the client's default socket timeout, and fail the job.
        while not notes.blpop("go", 1):
            pass

    @app.task(name="Failing")
    def failing(number):
        raise KeyError("card 4111")

    signals.worker_ready.connect(lambda **_: notes.set("started", 1), weak=False)
    include = ["--include=relay.celery.results"] * records
    app.worker_main(["worker", "--concurrency=2", "--without-mingle", "--without-gossip", *include])


def stream():
    notes.set("started", 1)
    while True:
        for _, entries in notes.xreadgroup("workers", "one", {"main": ">"}, block=1000):
            for entry, fields in entries:
                with suppress(KeyError):
                    work(*json.loads(fields[b"payload"]))
                    notes.xack("main", "workers", entry)


def kafka(client, topic, group):
    from confluent_kafka import Consumer

    # It commits every five seconds, as by default, but only the offsets of jobs that have run.
    options = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.offset.store": False}
    consumer = Consumer({**client, **options, "group.instance.id": "one"})
    consumer.subscribe([topic], on_assign=lambda *_: notes.set("started", 1))
    while True:
        if (record := consumer.poll(1)) and not record.error():
            with suppress(KeyError):
                work(*json.loads(record.value()))
                consumer.store_offsets(record)


def sqs(client, queue):
    import boto3

    boto = boto3.client("sqs", **client)
    notes.set("started", 1)
    while True:
        for one in boto.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=1).get("Messages", ()):
            with suppress(KeyError):
                work(*json.loads(one["Body"]))
                boto.delete_message(QueueUrl=queue, ReceiptHandle=one["ReceiptHandle"])


if __name__ == "__main__":
    _, broker, behaviour, url, given = sys.argv
    notes = redis.Redis.from_url(url)
    globals()[broker](**json.loads(given))
