"""The tutorials for Celery and Kafka, followed as they stand, with the addresses of the tests' servers."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from tests.servers.base import run_server

pytestmark = pytest.mark.full

PAGES = Path(__file__).parents[2] / "docs" / "start"
ENV = {"PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])}


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)


def commands(page, programs):
    return re.findall(rf"^\$ ((?:{programs}) .*)$", page, re.MULTILINE)


def run(folder, *lines):
    subprocess.run(["bash", "-ec", "\n".join(lines)], cwd=folder, env=ENV, check=True, timeout=100)


def test_a_worker_runs_the_committed_task(database_url, redis_url, redis_client, tmp_path):
    page = (PAGES / "tasks-to-celery.md").read_text().replace("redis://localhost:6379/0", redis_url)
    page = page.replace("://localhost/shop", "://" + database_url.partition("://")[2])
    for source in blocks(page, "python"):
        (tmp_path / source.split()[1]).write_text(source)
    (tmp_path / "relay.toml").write_text(*blocks(page, "toml"))
    run(tmp_path, *commands(page, "relay|python"))
    assert redis_client.llen("celery") == 1

    (worker,) = commands(page, "celery")
    log = tmp_path / "worker.log"
    argv = ["bash", "-c", f"exec {worker} --logfile {log}"]
    with run_server(argv, ready=lambda: "receipt of order" in log.read_text(), env=ENV, cwd=tmp_path):
        assert re.findall(r"receipt of order (\d+)", log.read_text()) == ["42"]


def test_the_topic_gets_the_committed_event(database_url, kafka, tmp_path):
    topic = kafka.new_topic()
    page = (PAGES / "events-to-kafka.md").read_text().replace("postgresql://localhost/shop", database_url)
    page = page.replace("localhost:9092", kafka.bootstrap).replace('topic = "orders"', f'topic = "{topic}"')
    (tmp_path / "relay.toml").write_text(*blocks(page, "toml"))
    *setup, deliver = commands(page, "relay")
    run(tmp_path, *setup)
    with psycopg.connect(database_url, autocommit=True) as conn:
        for statement in blocks(page, "sql")[0].split(";"):
            conn.execute(statement)
    run(tmp_path, deliver)

    (record,) = kafka.read(topic)
    assert (record.key, record.value) == (b"42", b'{"id": 42}')
    assert record.headers.keys() == {"message_id", "kind", "created_at"}
