"""The empty jobs of `benchmarks.consuming`. As a program: FastStream or a bare boto3 loop with the same jobs.

The first job creates the file `$REPORT`, and job number `$JOBS` writes the seconds since then into it.
"""

import asyncio
import json
import os
import sys
import threading
import time
from itertools import count
from pathlib import Path

JOBS, REPORT = int(os.environ["JOBS"]), Path(os.environ["REPORT"])
numbers, started = count(1), []


def plain(message):
    if (number := next(numbers)) == 1:
        started.append(time.perf_counter())
        REPORT.touch()
    elif number == JOBS:
        REPORT.write_text(str(time.perf_counter() - started[0]))


async def empty(message):
    plain(message)


def faststream(broker_name, address, name, group, concurrency):
    from faststream import FastStream

    if broker_name == "kafka":
        from faststream.confluent import KafkaBroker

        # With several workers it allows only its default policy, which commits before the handler has run.
        broker = KafkaBroker(address, logger=None)
        subscriber = broker.subscriber(name, group_id=group, auto_offset_reset="earliest", max_workers=int(concurrency))
    else:
        import redis
        from faststream.redis import RedisBroker, StreamSub

        redis.Redis.from_url(address).xgroup_create(name, group, "0")
        broker = RedisBroker(address, logger=None)
        stream = StreamSub(name, group=group, consumer="one", max_records=1000)
        subscriber = broker.subscriber(stream=stream, max_workers=int(concurrency))

    @subscriber
    async def handle(message):
        plain(message)

    asyncio.run(FastStream(broker, logger=None).run())


def boto3_loop(client, url):
    import boto3

    sqs = boto3.client("sqs", **json.loads(client))

    def loop():
        while True:
            found = sqs.receive_message(
                QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=2, MessageAttributeNames=["All"]
            )
            entries = []
            for message in found.get("Messages", ()):
                plain(message)
                entries.append({"Id": str(len(entries)), "ReceiptHandle": message["ReceiptHandle"]})
            if entries:
                sqs.delete_message_batch(QueueUrl=url, Entries=entries)

    for _ in range(8):
        threading.Thread(target=loop).start()


if __name__ == "__main__":
    {"faststream": faststream, "boto3": boto3_loop}[sys.argv[1]](*sys.argv[2:])
