"""Whatever the database refuses, a real worker runs the same tasks as with plain Celery."""

import sys
from functools import partial

import celery
import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.harness.django_site import database_settings
from tests.servers.base import run_server, wait_until

WORKER = """
import django, redis
from django.conf import settings
from django.db import transaction
from {module} import Celery

settings.configure(DATABASES=dict(default={database!r}))
django.setup()
app = Celery(broker={broker!r}, backend={broker!r})

@app.task(name="note", outbox=dict(key="ordered"))
def note(text):
    redis.Redis.from_url({broker!r}).rpush("ran", text)

@app.task(name="retries", bind=True)
def retries(self):
    if not self.request.retries:
        raise self.retry(countdown=0)
    note("retried")

@app.task(name="in_transaction")
def in_transaction():
    with transaction.atomic():
        note.delay("from a transaction")

app.worker_main(["worker", "--concurrency=2", "--without-mingle", "--without-gossip"])
"""
READ_ONLY = 'alter database "{dbname}" set default_transaction_read_only = on'


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("module", "fault", "options"),
    [
        pytest.param("relay.celery", READ_ONLY, {}, id="read-only"),
        pytest.param("celery", READ_ONLY, {}, id="plain Celery"),
        pytest.param("relay.celery", "drop schema relay cascade", {}, id="no schema"),
        pytest.param("relay.celery", "select 1", {"assume_role": "pg_monitor"}, id="no grant"),
    ],
)
def test_retries_and_chains_go_on(new_app, outbox, redis_url, redis_client, module, fault, options):
    outbox.sql(fault.format_map(conninfo_to_dict(outbox.url)))
    app = new_app(celery.Celery, broker_url=redis_url)
    for _ in range(5):
        app.send_task("retries")
        app.send_task("in_transaction")
        (app.signature("note", ["first"]) | app.signature("note", ["second"], immutable=True)).delay()
    database = database_settings(outbox.url) | {"OPTIONS": options}
    program = WORKER.format(module=module, database=database, broker=redis_url)
    expected = sorted([b"first", b"second", b"retried", b"from a transaction"] * 5)
    with run_server([sys.executable, "-c", program], ready=lambda: True, name="celery"):
        wait_until(lambda: sorted(redis_client.lrange("ran", 0, -1)) == expected, timeout=60)


def test_workflows_go_on_although_nobody_commits_the_workers_connection(new_app, outbox, redis_url, written):
    app = new_app(celery.Celery, broker_url=redis_url, result_backend=redis_url)
    note = partial(app.signature, "note", immutable=True)
    (note(["first"]) | note(["second"])).delay()
    celery.chord([note(["a"]), note(["b"])], note(["body"]), app=app).delay()
    database = database_settings(outbox.url) | {"AUTOCOMMIT": False}
    program = WORKER.format(module="relay.celery", database=database, broker=redis_url)
    with run_server([sys.executable, "-c", program], ready=lambda: True, name="celery"):
        wait_until(lambda: sorted(written()) == ["body", "second"], timeout=60)
