"""The pages of Celery and Procrastinate, followed as they stand: a real Celery worker on Redis runs their jobs."""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import redis

from tests.harness.libraries.celery import producer
from tests.harness.library_pages import follow, role
from tests.harness.outbox import Outbox
from tests.integration.adopt import procrastinate
from tests.servers.base import wait_until
from tests.servers.celery_worker import celery_worker, ran

__all__ = ["role"]  # fixtures


def test_tasks_of_a_table_run_unchanged(
    outbox: Outbox, role: str, redis_url: str, redis_client: redis.Redis, tmp_path: Path
) -> None:
    args, kwargs = (datetime(2026, 3, 29, tzinfo=UTC), b"\xff"), {"price": Decimal("1.50")}
    with producer(outbox.url) as (app, connection):
        options: dict[str, dict[str, Any]] = {
            "rich": {"args": args, "kwargs": kwargs, "queue": "mail", "headers": {"trace": "t"}},
            "again": {"retries": 2, "countdown": 1, "expires": 3600, "time_limit": 60},
            "first": {"chain": [app.signature("app.send", task_id="second")]},
            "pickled": {"serializer": "pickle"},
            "later": {"countdown": 3600},
        }
        for task_id, given in options.items():
            app.send_task("app.send", task_id=task_id, connection=connection, **given)
    name = follow("celery", outbox, tmp_path, redis_url)
    counted = outbox.run_relay("adopt", "inventory", name, "--json")
    assert (counted.returncode, "a pickle is never loaded" in counted.stdout) == (3, True)
    with celery_worker(redis_url), outbox.relay(url=outbox.url.replace("postgres@", f"{role}@")):
        wait_until(lambda: len(ran(redis_client)) == 4, timeout=60)
    assert {note.pop("id"): tuple(note.values()) for note in ran(redis_client)} == {
        "rich": (repr((args, kwargs)), 0, "mail", "t"),
        "again": ("((), {})", 2, "celery", None),
        "first": ("((), {})", 0, "celery", None),
        "second": ("(('result',), {})", 0, "celery", None),
    }
    left = outbox.sql("select payload::json #>> '{headers,id}' from kombu_message where visible order by id")
    assert left == [("pickled",), ("later",)]


def test_jobs_of_procrastinate_become_tasks(outbox: Outbox, redis_url: str, redis_client: redis.Redis) -> None:
    procrastinate.create(outbox.url)
    procrastinate.defer(outbox.url, 2)
    outbox.sql("update procrastinate_jobs set attempts = 3 where id = 2")
    adopt = {"jobs": {"library": "procrastinate", "sink": "jobs"}}
    outbox.configure({"jobs": {"type": "celery", "url": redis_url}}, adopt=adopt)
    with celery_worker(redis_url), outbox.relay():
        wait_until(lambda: len(ran(redis_client)) == 2, timeout=60)
    assert sorted((note["given"], note["retries"], note["queue"]) for note in ran(redis_client)) == [
        ("((), {'number': 1})", 0, "default"),
        ("((), {'number': 2})", 3, "default"),
    ]
