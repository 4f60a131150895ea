"""What Celery's `delay` costs an application: written to the outbox, against Celery's own client and a local Redis.

Each transaction inserts one row and sends one task. A figure is the median time of such a transaction, less that of one
without a task. So it includes what a session writes when it commits.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

import celery
import django
import sqlalchemy as sa
from django.conf import settings
from django.db import connection, transaction
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy.orm import Session

from benchmarks.report import Report
from benchmarks.stage import stage
from relay.celery import Celery, bind
from tests.servers.redis import run_redis

ROUNDS = 20
TRANSACTIONS = 50
CONFIGURATION = """
[sinks.tasks]
type = "memory"
[[routes]]
kind = "*"
sink = "tasks"
"""
INSERT = "insert into orders default values"

Send = Callable[[], object]


def send_receipt(order: int, language: str) -> None:
    pass


def in_django(send: Send) -> None:
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(INSERT)
        send()


def main() -> None:
    report = Report("delay")
    with (
        tempfile.TemporaryDirectory() as folder,
        stage(18, CONFIGURATION, Path(folder), synchronous_commit="off") as here,  # Flushes would only add noise.
        run_redis() as redis,
    ):
        here.conn.execute("create table orders (id serial)")
        info = conninfo_to_dict(here.url)
        place = {"NAME": info["dbname"], "USER": info["user"], "HOST": info["host"], "PORT": info["port"]}
        settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **place}})
        django.setup()
        engine = sa.create_engine(here.url.replace("postgresql:", "postgresql+psycopg:"))

        def in_session(send: Send) -> None:
            with Session(engine) as session, session.begin():
                session.execute(sa.text(INSERT))
                send()

        def in_bound_session(send: Send) -> None:
            with Session(engine) as session, bind(session), session.begin():
                session.execute(sa.text(INSERT))
                send()

        for backend, results in (None, "no result backend"), (redis.url, "results in Redis"):
            own, ours = (sender(app_class(broker=redis.url, backend=backend)) for app_class in (celery.Celery, Celery))
            for library, plain, bound in ("Django", in_django, in_django), ("SQLAlchemy", in_session, in_bound_session):
                times = microseconds((plain, lambda: None), (plain, own), (bound, lambda: None), (bound, ours))
                to_redis, to_outbox = times[1] - times[0], times[3] - times[2]
                if bound is not plain:
                    report.add(f"bind, {results}", times[2] - times[0], "µs")
                report.add(f"delay to Redis, {library}, {results}", to_redis, "µs")
                report.add(f"delay to the outbox, {library}, {results}", to_outbox, "µs")
                report.add(
                    f"outbox against Redis, {library}, {results}", to_outbox / to_redis, "times",
                    versus="Celery's own client", at_most=1,
                )  # fmt: skip
        connection.close()
        engine.dispose()
    report.finish()


def sender(app: Any) -> Send:
    task = app.task(send_receipt, shared=False, lazy=False)
    return lambda: task.delay(42, language="en")


def microseconds(*cases: tuple[Callable[[Send], None], Send]) -> list[float]:
    """The median time of each case's transactions. The cases take turns, so that they meet the same machine."""
    times: list[list[float]] = [[] for _ in cases]
    for _ in range(ROUNDS):
        for (in_transaction, send), taken in zip(cases, times, strict=True):
            for _ in range(TRANSACTIONS):
                start = time.perf_counter()
                in_transaction(send)
                taken.append(time.perf_counter() - start)
    return [median(taken) * 1e6 for taken in times]


if __name__ == "__main__":
    main()
