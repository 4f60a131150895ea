"""A PgQueuer worker whose handler only records the number of each job in the file `JOURNAL`.

It follows PgQueuer's guide "Performance Tuning": asyncpg, one direct connection, its autovacuum settings, and a large
batch for short jobs. Its tables stay durable, as those of all contestants are. Its own command also uses uvloop.
"""

import asyncio
import os
from array import array
from pathlib import Path

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, Job, Queries, QueueManager

BATCH_SIZE = 1000
JOURNAL_INTERVAL_S = 0.01


async def main() -> None:
    conn = await asyncpg.connect(os.environ["DATABASE_URL"])
    queries = Queries(AsyncpgDriver(conn))
    if await conn.fetchval("select to_regclass('pgqueuer')") is None:
        await queries.install()
        await queries.optimize_autovacuum()
    manager, numbers = QueueManager(queries), array("I")

    @manager.entrypoint("job")
    async def job(job: Job) -> None:
        numbers.append(int(job.payload[5 : job.payload.index(b",")]))

    async def write_journal() -> None:
        journal = os.open(os.environ["JOURNAL"], os.O_WRONLY | os.O_APPEND)
        Path(os.environ["READY"]).touch()
        while True:
            await asyncio.sleep(JOURNAL_INTERVAL_S)
            os.write(journal, numbers)
            del numbers[:]

    await asyncio.gather(manager.run(batch_size=BATCH_SIZE), write_journal())


if __name__ == "__main__":
    uvloop.run(main())
