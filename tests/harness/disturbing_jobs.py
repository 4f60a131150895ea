"""Handlers whose stop could harm other jobs."""

import asyncio
import logging
import os
import re
import time
from pathlib import Path

import psycopg

from tests.harness.consuming import FOLDER, handle

HANDLERS = {name: f"{__name__}:{name}" for name in ("logs", "queries", "blocks", "waits")}
HANDLERS["*"] = "tests.harness.consuming:handle"

log = logging.Logger("shop")
log.addHandler(logging.FileHandler(os.devnull, delay=True))
_left_behind = []


def logs(message):
    log.warning("a line")
    while message.payload.get("for ever"):
        log.warning("a line of %s", message)
    handle(message)


def queries(message):
    connection = psycopg.connect(message.payload["url"])
    _left_behind.append(connection)
    connection.execute("select pg_sleep(600)")


async def _sleep_until_mended():
    while not (Path(os.environ[FOLDER]) / "mended").exists():
        time.sleep(0.01)


async def blocks(message):
    """Blocks the loop once the jobs of `waits` have begun."""
    await asyncio.sleep(0.2)
    match message.payload["how"]:
        case "sleeps":
            time.sleep(3)
        case "spins":
            await _sleep_until_mended()
        case "in a task":
            await asyncio.gather(_sleep_until_mended())
        case "keeps the GIL":
            re.fullmatch("(a+)+b", "a" * 26)
        case "leaves a task":
            _left_behind.append(asyncio.create_task(_sleep_until_mended()))


async def waits(message):
    for _ in range(8):
        await asyncio.sleep(0.05)
    handle(message)
