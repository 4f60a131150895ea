"""The story of a migration, followed as it stands, with real Sidekiq: every command prints what the page shows."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.servers.base import wait_until
from tests.servers.redis import run_redis
from tests.servers.sidekiq import sidekiq_at

PAGE = Path(__file__).parents[2] / "docs" / "migrating" / "tutorial.md"


def timeless(text: str) -> list[str]:
    return re.sub(r"\d{4}-\d\d-\d\d[ T]\S+|\b[\d.]+ ?(ms|s|min|m|h|d)\b", "", text).split()


@pytest.mark.full
def test_page_can_be_followed(database_url: str, tmp_path: Path) -> None:
    blocks = re.findall(r"^```(\w+)\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    files = dict(blocks)
    (tmp_path / "relay.toml").write_text(files["toml"])
    with psycopg.connect(database_url) as conn:
        conn.execute(files["sql"])
    with run_redis("redis:7.0") as redis, sidekiq_at("8.1", redis.url) as sidekiq, redis.client() as client:
        with (sidekiq.root / sidekiq.files.lstrip("/") / "workers.rb").open("a") as workers:
            workers.write(files["ruby"])
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        env = {**os.environ, "PATH": path, "RELAY_DATABASE_URL": database_url, "RELAY_SINKS__SIDEKIQ__URL": redis.url}
        with sidekiq.running():
            for step in "".join(text for language, text in blocks if language == "console").split("$ ")[1:]:
                command, _, shown = step.partition("\n")
                done = subprocess.run(
                    command, shell=True, env=env, cwd=tmp_path, capture_output=True, text=True, check=False
                )
                assert done.returncode == (3 if "Error:" in shown else 0), done.stderr
                assert timeless(done.stderr if done.returncode else done.stdout) == timeless(shown), command
            wait_until(lambda: client.llen("receipts") == 800)
        receipts: Any = client.lrange("receipts", 0, -1)
    assert sorted(map(int, receipts)) == [number for number in range(1, 1001) if number % 5]
