"""Two PostgreSQL clusters of different versions, and the tools that move a database between them."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg

from tests.servers.postgres import PostgresCluster, find_programs, new_cluster


def run(program: str, *args: str | Path, version: int = 18) -> None:
    done = subprocess.run([find_programs(version) / program, *args], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def execute(url: str, text: str) -> None:
    with psycopg.connect(url, autocommit=True) as conn:
        for statement in re.sub("--.*", "", text).split(";"):
            if statement.strip():
                conn.execute(statement.encode())


@contextmanager
def clusters() -> Iterator[tuple[PostgresCluster, PostgresCluster]]:
    with new_cluster(16) as old, new_cluster(18) as new:
        with old.run(wal_level="logical"), new.run():
            yield old, new
