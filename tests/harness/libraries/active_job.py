"""What the Ruby libraries share: job data as ActiveJob writes it, and the setup of their tables."""

import json
from functools import cached_property
from typing import Any
from uuid import uuid4

import psycopg
from psycopg.rows import dict_row
from psycopg.types.string import TextLoader

from relay.adopt.testing.native import Conn
from tests.harness.libraries.sides import LibrarySide

KINDS = ("Shop::SendReceipt", "Shop::Other")
RETRIED_ON = "[Shop::Error]"
"""The key in `exception_executions`: the list of exceptions that a `retry_on` names."""


def job_data(kind: str, queue: str = "default", *, executions: int = 0, job_id: str | None = None) -> str:
    """One job's data, as `ActiveJob::Core#serialize` of Rails 7.2 writes it."""
    data: dict[str, Any] = {
        "job_class": kind,
        "job_id": job_id or str(uuid4()),
        "provider_job_id": None,
        "queue_name": queue,
        "priority": None,
        "arguments": [{"_aj_globalid": "gid://shop/Order/1"}],
        "executions": executions,
        "exception_executions": {},
        "locale": "en",
        "timezone": "UTC",
        "enqueued_at": "2026-12-01T18:09:13.714702079Z",
        "scheduled_at": None,
    }
    return json.dumps(data)


def retried(data: str) -> str:
    """The data that `retry_on` enqueues after a failure of the job with this data. The `job_id` stays the same."""
    job = json.loads(data)
    failures = job["exception_executions"].get(RETRIED_ON, 0) + 1
    return json.dumps({**job, "executions": job["executions"] + 1, "exception_executions": {RETRIED_ON: failures}})


def select_rows(conn: Conn, query: str, native_id: int | str) -> list[dict[str, Any]]:
    """Return a job's rows. JSON stays text, because that of a poisoned job is nested too deeply to parse."""
    with conn.cursor(row_factory=dict_row) as cursor:
        for json_type in ("json", "jsonb"):
            cursor.adapters.register_loader(json_type, TextLoader)
        return cursor.execute(query, [native_id]).fetchall()


class RubySide(LibrarySide):
    """A library behind ActiveJob. A subclass has the statements that create its tables in `made`."""

    kinds = KINDS
    version: str | None = None
    made: str

    @cached_property
    def held(self) -> dict[int, set[Any]]:
        """The jobs on which each worker holds an advisory lock, by the process id of its session."""
        return {}

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(self.made)

    def add(
        self,
        conn: Conn,
        count: int = 1,
        *,
        kind: str | None = None,
        queue: str | None = None,
        attempts: int = 0,
        due_in: float | None = None,
    ) -> list[str]:
        return self.enqueue(conn, count, kind or KINDS[0], queue or "default", attempts, due_in or 0)

    def enqueue(self, conn: Conn, count: int, kind: str, queue: str, attempts: int, due_in: float) -> list[str]:
        """Write jobs as the library does, and return their ids."""
        raise NotImplementedError
