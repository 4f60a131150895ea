"""Oban for Python: its own schema, workers, stager, cron, pruner and lifeline."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from datetime import UTC, datetime, timedelta
from types import ModuleType
from typing import Any

from tests.drill.journal import TICK, report

sys.modules["erlpack"] = ModuleType("erlpack")  # See tests/servers/oban.py.

from oban import Oban, schema, worker  # noqa: E402
from oban._scheduler import Scheduler  # noqa: E402

OFTEN = {"interval": 0.2}


@worker()
class Send:
    async def process(self, job: Any) -> None:
        await asyncio.to_thread(report, job.args["name"])


@worker(cron="* * * * *")
class Tick:
    async def process(self, _: Any) -> None:
        await asyncio.to_thread(report, TICK)


def next_second(_: Scheduler) -> datetime:
    return datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)


async def value(pool: Any, query: str) -> Any:
    async with pool.connection() as conn:
        return (await (await conn.execute(query)).fetchone())[0]


async def run(oban: Oban) -> None:
    async with oban:
        await asyncio.Event().wait()


async def main(command: str) -> None:
    async with await Oban.create_pool(os.environ["DATABASE_URL"], max_size=3) as pool:
        if command == "add":
            if not await value(pool, "select to_regclass('oban_jobs')"):
                await schema.install(pool)
            given = [
                (job["name"], job["at"] and datetime.fromtimestamp(job["at"], UTC)) for job in json.load(sys.stdin)
            ]
            await Oban(pool=pool).enqueue_many([Send.new({"name": name}, scheduled_at=at) for name, at in given])
        elif command == "work":
            # A killed leader would keep its lease for 30 seconds, so only the scheduler may lead.
            await run(Oban(pool=pool, queues={"default": int(os.environ["AT_ONCE"])}, leadership=False, stager=OFTEN))
        elif command == "schedule":
            Scheduler._next_minute = next_second  # No option makes cron fire more often than once a minute.
            services = {"pruner": {**OFTEN, "max_age": 1}, "lifeline": {**OFTEN, "rescue_after": 3600}}
            # With the same name, a new scheduler takes over the lease of the killed one.
            await run(Oban(pool=pool, node=os.environ["WORKER"], leadership=True, **services))
        else:
            oban, ids = Oban(pool=pool), await value(pool, "select array(select id from oban_jobs)")
            jobs = [await oban.get_job(job_id) for job_id in ids]
            print(sum(job is not None and job.state != "completed" for job in jobs))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[2]))
