"""The example of a migration, with real Sidekiq."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.harness.examples import Example, commands
from tests.harness.installations import Installation, copy_checkout
from tests.servers.base import wait_until
from tests.servers.postgres import DEFAULT_VERSION, find_programs
from tests.servers.redis import run_redis
from tests.servers.sidekiq import sidekiq_at

PAGE = Path(__file__).parents[2] / "examples" / "leave-a-table-queue" / "README.md"


@pytest.mark.timeout(600)
@pytest.mark.long
def test_page_can_be_followed(database_url: str, tmp_path: Path) -> None:
    # Only the extras that the page names.
    installation = Installation(tmp_path / "venv", pip=False)
    (install,) = re.findall(r"(?m)^pip install .*", PAGE.read_text())
    folder = copy_checkout(tmp_path / "checkout") / "examples" / "leave-a-table-queue"
    folder.mkdir(parents=True)
    installation.shell(f"uv {install}", cwd=folder)
    with run_redis("redis:7.0") as redis, sidekiq_at("8.1", redis.url) as sidekiq, redis.client() as client:
        example = Example("leave-a-table-queue", tmp_path, RELAY_DATABASE_URL=database_url, REDIS_URL=redis.url)
        example.env["PATH"] = os.pathsep.join([str(installation.bin), str(find_programs(DEFAULT_VERSION)), os.defpath])
        with psycopg.connect(database_url) as conn:
            conn.execute((example.folder / "jobs.sql").read_bytes())
        with (sidekiq.root / sidekiq.files.lstrip("/") / "workers.rb").open("a") as workers:
            workers.write((example.folder / "workers.rb").read_text())
        with sidekiq.running():
            for command in commands(PAGE.read_text()):
                done = example.attempt(command)
                assert done.returncode == 0, done.stderr
            wait_until(lambda: client.llen("receipts") == 800)
        receipts: Any = client.lrange("receipts", 0, -1)
    assert sorted(map(int, receipts)) == [number for number in range(1, 1001) if number % 5]
