"""The README's commands, and the way from an installation to a delivered message, run as it stands."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg
import pytest
import redis
from psycopg.conninfo import conninfo_to_dict

from tests.harness.command import Command
from tests.harness.examples import BLOCK, REDIS_URL, ROOT, commands
from tests.harness.installations import build_wheel
from tests.harness.redis_sinks import entries, jobs
from tests.integration.adopt.bridge.conftest import JOB_OPTIONS
from tests.servers.base import wait_until
from tests.servers.postgres import DEFAULT_VERSION, find_programs, new_cluster
from tests.servers.redis import find_redis, run_redis

pytestmark = pytest.mark.timeout(300)

README = (ROOT / "README.md").read_text()
QUICK_START = README.partition("## Bridge your table\n")[2].partition("\n## ")[0]
STREAMS_PAGE = (ROOT / "docs/sinks/redis-streams.md").read_text()
SECTION = STREAMS_PAGE.partition("## Deliver a message\n")[2].partition("\n## ")[0]
BLOCKS = dict(re.findall(r"^```(\w+)\n(.*?)^```$", SECTION, re.MULTILINE | re.DOTALL))
COMMANDS = [
    shlex.split(line.removeprefix("$ "), comments=True)
    for line in BLOCKS["console"].splitlines()
    if line.startswith("$ ")
]
EXPORT, *STEPS, RUN = COMMANDS


@contextmanager
def running(relay: Command, env: dict[str, str]) -> Iterator[None]:
    """The last command, which ends when it is told to."""
    with relay.start(*RUN[1:], **env) as process:
        try:
            yield
            process.send_signal(signal.SIGTERM)
            _, log = process.communicate(timeout=30)
            assert process.returncode == 0, log
        finally:
            process.kill()


def stream(client: redis.Redis, name: str) -> list[tuple[bytes | None, bytes]]:
    """Key and payload of every entry."""
    return [(entry.get("key"), entry["payload"]) for entry in entries(client, name)]


def test_from_nothing_to_a_delivered_message(
    database_url: str, redis_url: str, redis_client: redis.Redis, tmp_path: Path
) -> None:
    assert EXPORT[1].startswith("RELAY_DATABASE_URL=")
    assert [step[0] for step in [*STEPS, RUN]] == ["relay"] * (len(STEPS) + 1)
    relay = Command(database_url, tmp_path)
    # The file that `relay init` writes has a Redis at its usual port.
    env = {"RELAY_SINKS__EVENTS__URL": redis_url}
    for _, *args in STEPS:
        relay(*args, **env)
    with psycopg.connect(database_url, autocommit=True) as conn, running(relay, env):
        conn.execute(BLOCKS["sql"].encode())
        wait_until(lambda: stream(redis_client, "events"), timeout=60, what="the message being in Redis")
    assert stream(redis_client, "events") == [(b"42", b'{"id": 42}')]
    status = relay.json("status")
    assert (status["sinks"]["events"]["due"], status["unrouted"]) == (0, 0)
    assert relay("dead", "list") == "no dead messages\n"


@pytest.mark.system
def test_the_quick_start_bridges_a_table_from_a_wheel_in_the_readers_folder(tmp_path):
    setup, session, insert = (text for _, text in BLOCK.findall(QUICK_START))
    init, run = commands(session)
    table = BLOCK.findall((ROOT / "docs/start/bridge.md").read_text())[0][1]
    row = "insert into jobs (job_class, args) values ('Bridged', '[1]')"
    wheel = build_wheel(tmp_path / "dist")
    with new_cluster() as cluster, cluster.run(), run_redis("redis:6.2") as broker:
        keys = conninfo_to_dict(cluster.url())
        env = {f"PG{name.upper()}": keys[name] for name in ("host", "port", "user", "password") if name in keys}
        script = [
            f"createdb shop && psql shop -c {shlex.quote(table + row)}",
            setup.replace("'.[", f"'{wheel}["),
            f"echo y | {init.replace(REDIS_URL, broker.url)} --send {shlex.quote(JOB_OPTIONS)}",
            f"psql shop -c {shlex.quote(insert)}",
            f"{run} --drain",
        ]
        programs = [
            Path(sys.executable).resolve().parent,
            find_programs(DEFAULT_VERSION),
            Path(*find_redis("redis:6.2")).parent,
        ]
        path = os.pathsep.join([*map(str, programs), os.defpath])
        # Only `~` moves. The real home has pip's configuration.
        argv = ["bash", "-ec", "\n".join(script).replace("~/", f"{tmp_path}/")]
        own = {name: value for name, value in os.environ.items() if not name.startswith(("RELAY_", "PYTHON"))}
        done = subprocess.run(argv, cwd=tmp_path, env=own | env | {"PATH": path}, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr[-3000:]
        assert b"Bridged" in done.stdout
        with closing(redis.Redis.from_url(broker.url)) as client:
            assert sorted((job["class"], job["args"]) for job in jobs(client)) == [
                ("Bridged", [1]),
                ("SendReceipt", [42]),
            ]
