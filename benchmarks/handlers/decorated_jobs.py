"""The functions of `quick_jobs` as decorated jobs, which earlier releases cannot run."""

import asyncio

import quick_jobs

from relay.jobs import job


@job(max_attempts=5, timeout="30s")
def plain(text):
    pass


@job(max_attempts=5, timeout="30s")
def working(text):
    quick_jobs.working(text)


@job(max_attempts=5, timeout="30s")
async def empty(text):
    pass


@job(max_attempts=5, timeout="30s")
async def waiting(text):
    await asyncio.sleep(0.1)
