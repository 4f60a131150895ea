"""The jobs of `benchmarks.calls` for the local sink. As a program: PgQueuer with the same jobs, or a bare loop."""

import asyncio
import inspect
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4


def plain(message):
    pass


def working(message):
    """Compute for a millisecond."""
    until = time.thread_time() + 0.001
    while time.thread_time() < until:
        sum(range(1000))


async def empty(message):
    pass


async def waiting(message):
    await asyncio.sleep(0.1)


async def pgqueuer(handler, concurrency):
    import asyncpg
    from pgqueuer import AsyncpgDriver, Queries, QueueManager

    queries = Queries(AsyncpgDriver(await asyncpg.connect(os.environ["DATABASE_URL"])))
    await queries.install()
    manager, function = QueueManager(queries), globals()[handler]
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(int(concurrency)))

    async def in_thread(job):  # PgQueuer runs only async functions.
        await asyncio.to_thread(function, job)

    manager.entrypoint("main")(function if inspect.iscoroutinefunction(function) else in_thread)
    await manager.run(batch_size=int(concurrency) // 2, max_concurrent_tasks=int(concurrency))


async def aiohttp_loop(url, payload, messages):
    import aiohttp

    # The headers that the relay sends too.
    names = ("outbox-kind", "outbox-created-at", "idempotency-key", "webhook-id", "webhook-timestamp")
    headers = {"content-type": "application/json"} | dict.fromkeys(names, str(uuid4()))

    async def post(numbers):
        for _ in numbers:
            async with session.post(url, data=payload.encode(), headers=headers):
                pass

    async with aiohttp.ClientSession() as session:
        started, numbers = time.perf_counter(), iter(range(int(messages)))
        await asyncio.gather(*(post(numbers) for _ in range(16)))
        print(time.perf_counter() - started)


def boto3_loop(client, payload, messages):
    import boto3

    sqs = boto3.client("sqs", **json.loads(client))
    url = sqs.get_queue_url(QueueName="jobs")["QueueUrl"]
    # The attributes that the relay sends too.
    texts = {"message_id": str(uuid4()), "kind": "main", "created_at": "2026-01-01T00:00:00.000000Z"}
    attributes = {name: {"DataType": "String", "StringValue": text} for name, text in texts.items()}
    entries = [{"Id": str(number), "MessageBody": payload, "MessageAttributes": attributes} for number in range(10)]
    with ThreadPoolExecutor(8) as pool:
        started = time.perf_counter()
        list(pool.map(lambda _: sqs.send_message_batch(QueueUrl=url, Entries=entries), range(int(messages) // 10)))
        print(time.perf_counter() - started)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["pgqueuer", *arguments]:
            import uvloop

            uvloop.run(pgqueuer(*arguments))
        case ["aiohttp", *arguments]:
            asyncio.run(aiohttp_loop(*arguments))
        case ["boto3", *arguments]:
            boto3_loop(*arguments)
