"""The example of a migration, with real Sidekiq: every command prints what the tutorial shows."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.harness.examples import BLOCK, REDIS_URL, Example
from tests.servers.base import wait_until
from tests.servers.redis import run_redis
from tests.servers.sidekiq import sidekiq_at

PAGE = Path(__file__).parents[2] / "docs" / "migrating" / "tutorial.md"


def timeless(text: str) -> list[str]:
    return re.sub(r"\d{4}-\d\d-\d\d[ T]\S+|\b[\d.]+ ?(ms|s|min|m|h|d)\b", "", text).split()


@pytest.mark.full
@pytest.mark.timeout(300)
def test_page_can_be_followed(database_url: str, tmp_path: Path) -> None:
    blocks = BLOCK.findall(PAGE.read_text())
    with run_redis("redis:7.0") as redis, sidekiq_at("8.1", redis.url) as sidekiq, redis.client() as client:
        example = Example("leave-a-table-queue", tmp_path, {REDIS_URL: redis.url}, RELAY_DATABASE_URL=database_url)
        with psycopg.connect(database_url) as conn:
            conn.execute((example.folder / "jobs.sql").read_bytes())
        with (sidekiq.root / sidekiq.files.lstrip("/") / "workers.rb").open("a") as workers:
            workers.write((example.folder / "workers.rb").read_text())
        with sidekiq.running():
            for step in "".join(text for language, text in blocks if language == "console").split("$ ")[1:]:
                command, _, shown = step.partition("\n")
                done = example.attempt(command)
                assert done.returncode == (3 if "Error:" in shown else 0), done.stderr
                assert timeless(done.stderr if done.returncode else done.stdout) == timeless(shown), command
            wait_until(lambda: client.llen("receipts") == 800)
        receipts: Any = client.lrange("receipts", 0, -1)
    assert sorted(map(int, receipts)) == [number for number in range(1, 1001) if number % 5]
