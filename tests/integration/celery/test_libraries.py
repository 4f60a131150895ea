"""Real web servers, and libraries that wrap Celery. Where it can be compared, each also runs with plain Celery."""

import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests

from tests.harness.django_site import database_settings
from tests.harness.downloads import CELERY_5_6
from tests.harness.installations import ROOT
from tests.servers.base import free_port, run_server
from tests.servers.packages import run_quietly
from tests.servers.pythons import python_with

LIBRARIES = (
    *CELERY_5_6,
    "celery-singleton",
    "celery-once",
    "six",
    "ddtrace",
    "djangorestframework",
    "gunicorn",
    "gevent",
)
both = pytest.mark.parametrize("module", ["relay.celery", pytest.param("celery", marks=pytest.mark.long)])


@pytest.fixture
def module():
    return "relay.celery"


@pytest.fixture
def variables(outbox, redis_url, module):
    """Gives the environment of `web.py`, with further settings of its database."""
    fixed = {"MODULE": module, "BROKER_URL": redis_url, "PYTHONPATH": f"{ROOT}:{Path(__file__).parent}"}
    return lambda **more: fixed | {"DATABASE": json.dumps(database_settings(outbox.url) | more)}


@pytest.fixture
def sent(module, written, redis_client):
    return lambda: redis_client.llen("celery") if module == "celery" else len(written())


def answers(argv, env, view, count):
    """Start a server, whose last argument ends in its port, and send it eight requests at a time."""
    port = free_port()

    def get(path):
        return requests.get(f"http://127.0.0.1:{port}/{path}", timeout=25).text

    def ready():
        try:
            return bool(get(""))
        except requests.ConnectionError:
            return False

    argv = [*argv[:-1], f"{argv[-1]}{port}"]
    with (
        run_server(argv, ready=ready, name="web", env=env, stop_signal=signal.SIGINT),
        ThreadPoolExecutor(8) as threads,
    ):
        return list(map(int, threads.map(get, (f"{view}/{number}" for number in range(count)))))


@both
def test_asynchronous_views_that_hold_djangos_whole_pool(variables, sent):
    argv = [sys.executable, "-m", "uvicorn", "web:asgi", "--port="]
    assert (answers(argv, variables(OPTIONS={"pool": True}), "async", 8), sent()) == ([*range(8)], 8)


@both
@pytest.mark.long
@pytest.mark.parametrize("kind", ["sync", "gevent"])
def test_gunicorn_forks_after_a_task(variables, sent, kind, tmp_path):
    (config := tmp_path / "config.py").write_text("from gevent import monkey; monkey.patch_all()" * (kind == "gevent"))
    argv = [python_with(None, *LIBRARIES), "-m", "gunicorn", "--preload", "-w4", "-k", kind, "-c", config]
    env = variables(CONN_MAX_AGE=60) | {"HOME": str(tmp_path)}
    assert (answers([*argv, "web:preloaded()", "--bind=127.0.0.1:"], env, "sync", 40), sent()) == ([*range(40)], 41)


FORKS = """
import os, sys, web
from relay.celery import pool
pool.IDLE_S = 600
web.app.conf.outbox_database = sys.argv[1]
web.note.delay(1)
if not os.fork():
    web.note.delay(2)
    sys.exit()
os.wait()
web.note.delay(3)
"""


@pytest.mark.one_case
@pytest.mark.parametrize("driver", ["django", "psycopg", "psycopg2"])
def test_a_child_neither_uses_nor_closes_its_parents_connection(variables, outbox, driver):
    outbox.sql("alter table relay.outbox add pid int default pg_backend_pid()")
    database = "default" if driver == "django" else outbox.url.replace("postgresql:", f"postgresql+{driver}:")
    run_quietly(sys.executable, "-c", FORKS, database, **variables())
    before, child, after = outbox.sql("select pid from relay.outbox order by id")
    assert before == after != child


def test_djangos_pool_is_not_asked_while_the_database_is_down(variables, redis_client):
    env = variables(NAME="missing", OPTIONS={"pool": True})
    run_quietly(
        sys.executable, "-c", "import web; web.note.delay(1); assert not web.connection._connection_pools", **env
    )
    assert redis_client.llen("celery") == 1


@both
@pytest.mark.long
def test_rest_framework_answers_404_with_a_task_after_its_rollback(variables, sent, module):
    program = "import web, django.test; assert django.test.Client().get('/missing').status_code == 404"
    run_quietly(python_with(None, *LIBRARIES), "-c", program, **variables(ATOMIC_REQUESTS=True))
    assert sent() == (module == "celery")


LOCKS = """
import contextlib, sys, unittest, celery_once, celery_singleton, sqlalchemy.orm
from django.db.transaction import atomic
from relay.celery import bind
from web import app

app.conf.ONCE = {"backend": "celery_once.backends.Redis", "settings": {"url": app.conf.broker_url}}

@contextlib.contextmanager
def session():
    with sqlalchemy.orm.Session(sqlalchemy.create_engine(sys.argv[1])) as own, bind(own), own.begin():
        yield

@contextlib.contextmanager
def savepoint():
    with atomic(), contextlib.suppress(KeyError), atomic():
        yield

def unique(text):
    pass

for base in celery_singleton.Singleton, celery_once.QueueOnce:
    task = app.task(unique, base=base, name=base.__name__, once={"graceful": True})
    for transaction in atomic, savepoint, session:
        with contextlib.suppress(KeyError), transaction():
            task.delay(transaction.__name__)
            raise KeyError
        for _ in range(2):
            with transaction():
                task.delay(transaction.__name__)
with unittest.TestCase().assertLogs("relay.celery") as logs:
    app.finalize()
assert "dedupe_key" in logs.output[0]
"""


@pytest.mark.long
def test_a_rollback_releases_the_lock_of_a_unique_task(variables, outbox, written):
    run_quietly(python_with(None, *LIBRARIES), "-c", LOCKS, outbox.url, **variables())
    assert written() == ["atomic", "savepoint", "session"] * 2


TRACED = """
import http.server, os, threading

class Agent(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"{}")
    do_PUT = do_POST = do_GET

agent = http.server.HTTPServer(("127.0.0.1", 0), Agent)
threading.Thread(target=agent.serve_forever, daemon=True).start()
os.environ["DD_TRACE_AGENT_URL"] = f"http://127.0.0.1:{agent.server_port}"
os.environ["DD_DOGSTATSD_URL"] = f"udp://127.0.0.1:{agent.server_port}"
for feature in "INSTRUMENTATION_TELEMETRY", "REMOTE_CONFIGURATION", "CRASHTRACKING", "RUNTIME_METRICS":
    os.environ[f"DD_{feature}_ENABLED"] = "false"

import ddtrace
ddtrace.patch(kombu=True, celery=True, psycopg=True, django=True)
import web
from django.db.transaction import atomic
web.note.delay(1)
with atomic():
    web.note.delay(2)
"""


@both
@pytest.mark.long
def test_ddtrace(variables, sent, outbox, redis_client):
    run_quietly(python_with(None, *LIBRARIES), "-c", TRACED, **variables())
    messages = outbox.sql("select headers from relay.outbox") + redis_client.lrange("celery", 0, -1)
    assert sent() == sum("x-datadog-trace-id" in str(one) for one in messages) == 2


OLDEST = """
import asyncio, sys, sqlalchemy as sa, relay, relay.testing, relay.django.testing
from celery import group
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from relay.celery import asend, bind
from web import app, note

note.delay("django")
url = sys.argv[1]
with_asyncpg = url.replace("postgresql:", "postgresql+asyncpg:")
engine = sa.create_engine(url)
for app.conf.outbox_database in with_asyncpg, url, engine:
    group(note.s("alone"), note.s("alone")).delay()
    note.apply_async(["revoked"], outbox={"key": "k"}).revoke()
for conn in Session(engine), Session(engine, autocommit=True), Session(binds={sa.table("t"): engine}), engine.connect():
    with conn, bind(conn):
        transaction = conn.begin()
        note.delay("rolled back")
        transaction.rollback()
        with conn.begin():
            note.delay("joined")
for conn in Session(engine), Session(engine, autocommit=True), engine.connect():
    with conn:
        transaction = conn.begin()
        conn.execute(sa.text("update relay.outbox set kind = kind where false"))
        note.delay("rolled back")
        transaction.rollback()
        with conn.begin():
            note.delay("unbound")
        conn.execute(sa.text("select 1"))
        note.delay("after a read")

async def main():
    async with AsyncSession(create_async_engine(with_asyncpg, poolclass=sa.pool.NullPool)) as session, bind(session):
        await asend(note.s("async"))
        await session.commit()

asyncio.run(main())
with engine.begin() as conn:
    assert relay.testing.Outbox(conn).published()[0].payload[0] == ["django"]
"""


@pytest.mark.long
@pytest.mark.parametrize("reports", [False, True])
def test_the_oldest_libraries_without_any_extra(variables, outbox, written, tmp_path, reports):
    old = "celery[redis]==5.3.*", "kombu==5.3.*", "django==4.2.*", "sqlalchemy[asyncio]==1.4.*"
    python, file = python_with(None, *old, "psycopg2-binary", "asyncpg"), tmp_path / "sends.jsonl"
    run_quietly(python, "-c", OLDEST, outbox.url, **variables(), OUTBOX_RELAY_REPORT=str(file) * reports)
    assert written() == ["django", *["alone"] * 6, *["joined"] * 4, *["unbound", "after a read"] * 3, "async"]
    if reports:
        assert [file.read_text().count(outcome) for outcome in ("in_transaction", "rolled_back")] == [5, 4]
