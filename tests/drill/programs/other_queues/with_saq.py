"""An application with SAQ. tests/drill/other_queues.py explains the commands."""

import asyncio
import math
import os
import sys
import time
from pathlib import Path

from saq import Queue, Worker


async def send_receipt(_context, *, name):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{name} {time.time()}\n")


async def main(command, delay_s="0", *names):
    queue = Queue.from_url(os.environ["DATABASE_URL"])
    await queue.connect()  # This creates the tables.
    for name in names:
        due = math.ceil(time.time() + int(delay_s)) if int(delay_s) else 0
        await queue.enqueue("send_receipt", name=name, scheduled=due)
    if command == "work":
        await Worker(queue, [send_receipt], concurrency=4).start()
    await queue.disconnect()


asyncio.run(main(*sys.argv[1:]))
