"""A forgotten `await` and a job's wrong arguments are found by mypy and by pyright, in their strict modes."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]

PROGRAM = """
import asyncpg
import psycopg
from sqlalchemy import Connection
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession

from relay import Event, Job, aenqueue, aenqueue_many, apublish, apublish_many, enqueue, enqueue_many, migrate
from relay import publish, publish_many
from relay.jobs import job


async def with_psycopg(conn: psycopg.AsyncConnection, cursor: psycopg.AsyncCursor) -> None:
    await publish(conn, "k", 1, key="42")
    await apublish(cursor, "k", b"x", dedupe_key="d")
    publish(conn, "k", 1)  # forgotten
    publish(conn, "k", 1, dedupe_key="d")  # forgotten
    publish(cursor, "k", 1)  # forgotten
    enqueue(conn, "k", [1])  # forgotten
    publish_many(conn, [Event(kind="k", payload=1)])  # forgotten
    enqueue_many(conn, [Job(kind="k", args=1)])  # forgotten
    apublish(conn, "k", 1)  # forgotten
    apublish(conn, "k", 1, dedupe_key="d")  # forgotten
    aenqueue(conn, "k", [1])  # forgotten
    apublish_many(conn, [Event(kind="k", payload=1)])  # forgotten
    aenqueue_many(conn, [{"kind": "k", "args": 1}])  # forgotten


async def with_sqlalchemy(conn: AsyncConnection, session: AsyncSession) -> None:
    await publish(session, "k", 1)
    await aenqueue(conn, "k", 1)
    await conn.run_sync(migrate)
    publish(conn, "k", 1)  # forgotten
    publish(session, "k", 1)  # forgotten
    apublish(conn, "k", 1)  # forgotten
    aenqueue_many(session, [])  # forgotten


async def with_asyncpg(url: str) -> None:
    conn = await asyncpg.connect(url)
    await apublish(conn, "k", 1)
    apublish(conn, "k", 1)  # forgotten
    enqueue(conn, "k", 1)  # not found: it has no types, and other connections return no coroutine
    async with asyncpg.create_pool(url) as pool, pool.acquire() as one:
        await apublish(one, "k", 1)
        aenqueue(one, "k", 1)  # forgotten


@job(max_attempts=5, timeout="30s")
def receipt(order_id: int, language: str = "en") -> None: ...


@job
async def mail(to: str) -> int:
    return 1


async def with_jobs(conn: psycopg.Connection, other: psycopg.AsyncConnection) -> None:
    receipt.enqueue(conn, 42, language="de")
    receipt.using(key="42", require_transaction=False).enqueue(conn, order_id=42)
    await mail.aenqueue(other, "a")
    await mail.enqueue(other, "a")
    enqueue_many(conn, [receipt.prepare(await mail("a"))])
    mail.aenqueue(other, "a")  # forgotten
    receipt.enqueue(other, 1)  # forgotten
    receipt.enqueue(conn, "42")  # wrong
    receipt.enqueue(conn)  # wrong
    receipt.using(key="42").enqueue(conn, 42, lang="de")  # wrong
    receipt.using(kye="42")  # wrong
    await mail.aenqueue(other, 1)  # wrong


def nothing_to_await(conn: psycopg.Connection, other: Connection) -> None:
    print(publish(conn, "k", 1).hex)
    publish(conn.cursor(), "k", 1)
    enqueue(other, "k", 1, dedupe_key="d")
    publish("default", "k", 1)
    publish_many(conn, [("k", 1)])
    migrate(conn)
"""
FORGOTTEN = {number for number, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# forgotten")}
WRONG = {number for number, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# wrong")}


@pytest.fixture
def program(tmp_path: Path) -> Path:
    file = tmp_path / "program.py"
    file.write_text(PROGRAM)
    return file


@pytest.mark.long
def test_mypy(program: Path) -> None:
    # With this project's own settings, which are strict: so it has read most libraries before.
    argv = [sys.executable, "-m", "mypy", "--no-pretty", "--hide-error-context", str(program)]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    found = [line.split(":", 3) for line in done.stdout.splitlines() if ": error:" in line]
    assert {int(line[1]) for line in found} == FORGOTTEN | WRONG, done.stdout
    assert {int(line[1]) for line in found if line[3].endswith("[unused-coroutine]")} == FORGOTTEN, done.stdout


@pytest.mark.long
def test_pyright(program: Path) -> None:
    program.with_name("pyrightconfig.json").write_text(
        '{"typeCheckingMode": "strict", "reportMissingTypeStubs": false}'
    )
    argv = [sys.executable, "-m", "pyright", "--pythonpath", sys.executable, "--outputjson", "-p", str(program.parent)]
    done = subprocess.run(argv, cwd=program.parent, capture_output=True, text=True, check=False)
    found = json.loads(done.stdout)["generalDiagnostics"]
    told = {(one["range"]["start"]["line"] + 1, one["rule"]) for one in found}
    assert {line for line, rule in told if rule == "reportUnusedCoroutine"} == FORGOTTEN
    # What it does not know of asyncpg is none of ours.
    assert {line for line, rule in told if "Unknown" not in rule and rule != "reportUnusedCoroutine"} == WRONG
