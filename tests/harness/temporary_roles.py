"""A PostgreSQL role that exists only during a block."""

from collections.abc import Iterator
from contextlib import contextmanager
from uuid import uuid4

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.sql import SQL, Identifier


@contextmanager
def role(url: str, name: str = "", options: str = "login") -> Iterator[str]:
    """URL for a new role of this name and of what makes it unique."""
    name = f"{name}{uuid4().hex[:12]}"
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(SQL("create role {} {}").format(Identifier(name), SQL(options)))
        conn.execute(SQL("grant all on schema public to {}").format(Identifier(name)))
    try:
        yield make_conninfo(url, user=name)
    finally:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(SQL("drop owned by {0} cascade; drop role {0}").format(Identifier(name)))
