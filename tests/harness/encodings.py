"""Databases that are not in UTF-8."""

from collections.abc import Iterator
from contextlib import contextmanager
from uuid import uuid4

import psycopg

from relay import migrate
from tests.servers.postgres import with_database


@contextmanager
def database_in(server: str, encoding: str) -> Iterator[str]:
    """A database in an encoding, with the relay's schema: its comments hold characters that not every one has."""
    name = f"test_{uuid4().hex[:16]}"
    with psycopg.connect(server, autocommit=True) as conn:
        options = f"template template0 encoding '{encoding}' lc_collate 'C' lc_ctype 'C'"
        conn.execute(f"create database {name} {options}".encode())
    url = with_database(server, name)
    try:
        with psycopg.connect(url) as conn:
            migrate(conn)
        yield url
    finally:
        with psycopg.connect(server, autocommit=True) as conn:
            conn.execute(f"drop database {name} with (force)".encode())
