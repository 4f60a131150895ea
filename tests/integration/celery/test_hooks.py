"""Our own connection among the application's hooks, and what is said if a task cannot take it."""

import asyncio
import os
import subprocess
import sys
import threading
from contextlib import ExitStack
from contextvars import ContextVar
from uuid import uuid4

import flask
import psycopg
import pytest
import sqlalchemy as sa
from django.db.backends.signals import connection_created
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from relay.celery import pool
from tests.harness.orm_writers import django_database
from tests.integration.celery.conftest import both

tenant = ContextVar("tenant")


@pytest.fixture(autouse=True)
def _new_pools(monkeypatch):
    monkeypatch.setattr(pool, "_pools", {})


@pytest.fixture
def listen():
    with ExitStack() as stack:

        def listen(*args):
            sa.event.listen(*args)
            stack.callback(sa.event.remove, *args)

        yield listen


@pytest.fixture
def seen(outbox):
    """Makes each task store the value of an expression, and gives a function that reads those."""

    def seen(expression):
        outbox.sql(
            f"alter table relay.outbox add seen text; alter table relay.outbox alter seen set default {expression}"
        )
        return lambda: [row[0] for row in outbox.sql("select seen from relay.outbox order by id")]

    return seen


@pytest.fixture
def login(outbox, engine):
    """The URL of a role that may write tasks only after SET ROLE."""
    role = f"shop_{uuid4().hex}"
    outbox.sql(f"create role {role} login noinherit in role relay_writer")
    yield engine.url.set(username=role)
    outbox.sql(f"drop role {role}")


def codes(caplog):
    return [record.code for record in caplog.records if record.name == "relay.celery"]


@both
@pytest.mark.parametrize("as_url", [False, True])
def test_a_listener_of_all_engines_has_the_request(app_with, sent, engine, listen, as_url):
    def count(*_):
        flask.g.statements = flask.g.get("statements", 0) + 1

    listen(sa.Engine, "after_cursor_execute", count)
    add = app_with(outbox_database=engine.url if as_url else engine).add
    for number in range(3):
        with flask.Flask("shop").app_context():
            add.delay(number)
    assert sent() == 3


@both
def test_a_late_hook_gets_a_token_from_the_application(app_with, sent, engine):
    own, web = sa.create_engine(engine.url.set(username="expired")), flask.Flask("shop")
    web.config["USER"] = engine.url.username
    app = app_with(outbox_database=own)
    app.finalize()
    getattr(app, "outbox_check", list)()
    sa.event.listen(own, "do_connect", lambda *args: args[3].update(user=flask.current_app.config["USER"]))
    with web.app_context():
        app.add.delay(1)
        with own.connect() as conn:
            assert "connect_timeout" not in conn.connection.driver_connection.info.get_parameters()
    own.dispose()
    assert sent() == 1


@both
@pytest.mark.parametrize("event", ["begin", "checkout"])
@pytest.mark.parametrize(
    "driver", ["psycopg", *(pytest.param(one, marks=pytest.mark.long) for one in ("psycopg2", "asyncpg"))]
)
def test_a_hook_sets_the_role(app_with, sent, login, event, driver):
    own = sa.create_engine(login.set(drivername=f"postgresql+{driver}"))
    add, sql = app_with(outbox_database=own).add, "set local role relay_writer"
    hooks = {"begin": lambda conn: conn.exec_driver_sql(sql), "checkout": lambda conn, *_: conn.cursor().execute(sql)}
    sa.event.listen(own, event, hooks[event])
    for number in range(3):
        add.delay(number)
    assert sent() == 3


@both
@pytest.mark.parametrize("library", ["sqlalchemy", "django"])
def test_every_statement_is_prepared(app_with, sent, engine, outbox, monkeypatch, library):
    own = sa.create_engine(engine.url, connect_args={"prepare_threshold": 0})
    with django_database(outbox.url, "default") as connection:
        monkeypatch.setitem(connection.settings_dict, "OPTIONS", {"prepare_threshold": 0, "server_side_binding": True})
        add = app_with(outbox_database=own if library == "sqlalchemy" else None).add
        add.delay(1)
        add.delay(2)
    assert sent() == 2


@pytest.mark.parametrize(("event", "pool_class"), [("checkout", sa.QueuePool), ("connect", sa.NullPool)])
def test_each_task_has_the_settings_of_its_own_caller(new_app, engine, seen, event, pool_class):
    own, tenants = sa.create_engine(engine.url, poolclass=pool_class), seen("current_setting('shop.tenant', true)")
    add = new_app(outbox_database=own).add
    add.delay()
    sa.event.listen(own, event, lambda conn, *_: conn.execute(f"set shop.tenant = {tenant.get()}"))
    for name in "a", "b":
        tenant.set(name)
        add.delay()
    assert tenants() == [None, "a", "b"]


def test_a_loop_connects_once_although_the_engine_has_no_pool(new_app, engine, seen, monkeypatch):
    monkeypatch.setattr(pool, "SIZE", 1)
    backends = seen("pg_backend_pid()")
    add = new_app(outbox_database=sa.create_engine(engine.url, poolclass=sa.NullPool)).add
    for _ in range(3):
        add.delay()
    assert len(set(backends())) == 1


def test_a_receiver_in_django_has_the_callers_context(new_app, outbox, seen, request):
    def receiver(connection, **_):
        connection.cursor().execute(f"set shop.tenant = {tenant.get()}")

    connection_created.connect(receiver)
    request.addfinalizer(lambda: connection_created.disconnect(receiver))
    tenants = seen("current_setting('shop.tenant')")
    tenant.set("django")
    with django_database(outbox.url, "default"):
        new_app(outbox_database=None).add.delay()
    assert tenants() == ["django"]


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
@pytest.mark.parametrize("level", ["AUTOCOMMIT", "SERIALIZABLE"])
def test_the_engines_isolation_level_does_not_matter(new_app, engine, seen, driver, level):
    own = sa.create_engine(engine.url.set(drivername=f"postgresql+{driver}")).execution_options(isolation_level=level)
    app, levels = new_app(outbox_database=own), seen("current_setting('transaction_isolation')")
    assert app.outbox_check() == []
    app.add.delay()
    assert (levels(), own.pool.checkedin()) == (["read committed"], 0)


@both
@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
def test_an_asynchronous_engine(app_with, sent, login, driver):
    own = create_async_engine(login.set(drivername=f"postgresql+{driver}"))
    sa.event.listen(own.sync_engine, "begin", lambda conn: conn.exec_driver_sql(f"set local role {tenant.get()}"))
    add = app_with(outbox_database=own).add

    async def request():
        tenant.set("relay_writer")
        add.delay(1)
        add.delay(2)

    asyncio.run(request())
    assert sent() == 2


@pytest.mark.parametrize("error", [KeyError, FileNotFoundError, sa.exc.InvalidRequestError, SystemExit])
def test_an_error_in_a_hook_is_no_outage(new_app, engine, written, redis_url, redis_client, caplog, error):
    def broken_hook(*_):
        if tenant.get() == "broken":
            raise error("no token")

    sa.event.listen(engine, "before_cursor_execute", broken_hook)
    app = new_app(broker_url=redis_url)
    for name in "broken", "fine", "broken", "broken":
        tenant.set(name)
        app.add.delay(name)
    assert (written(), redis_client.llen("celery"), app.outbox_bypasses) == (["fine"], 3, {"error": 3})
    assert codes(caplog) == ["outbox_bypassed", *["task_sent_directly"] * 3]
    assert caplog.text.count("in broken_hook") == 1
    assert "no token" in caplog.records[0].message.splitlines()[-1]
    assert "no token" in app.outbox_check()[0]


def test_an_error_that_may_quote_the_task_is_logged_without_its_text(new_app, engine, redis_url, caplog):
    @sa.event.listens_for(engine, "before_cursor_execute")
    def audit(conn, cursor, sql, parameters, *_):
        if "insert" in sql:
            raise ValueError(parameters)

    new_app(broker_url=redis_url).add.delay("s3cret")
    assert "in audit" in caplog.text
    assert "s3cret" not in caplog.text


def test_a_hook_that_sends_a_task_does_not_call_itself(new_app, engine, written, redis_url, redis_client):
    app = new_app(broker_url=redis_url)
    sa.event.listen(engine, "commit", lambda _: app.add.delay("hook"))
    app.add.delay(1)
    assert (written(), redis_client.llen("celery")) == ([1], 1)


def test_a_hook_that_needs_the_callers_thread_is_found_by_the_check(new_app, engine):
    (local := threading.local()).tenant = "a"
    sa.event.listen(engine, "begin", lambda _: local.tenant)
    assert "AttributeError" in new_app().outbox_check()[0]


def test_a_session_in_place_of_the_engine_is_found_by_the_check(new_app, engine):
    assert "outbox_database" in new_app(outbox_database=Session(engine)).outbox_check()[0]


def test_a_missing_privilege_and_an_outage_are_told_apart(new_app, login, redis_url, caplog):
    refused = new_app(broker_url=redis_url, outbox_database=login)
    down = new_app(broker_url=redis_url, outbox_database=login.set(database="missing"))
    for app in refused, refused, down, down:
        app.add.delay()
    assert (refused.outbox_bypasses, down.outbox_bypasses) == ({"refused": 2}, {"unavailable": 2})
    assert (codes(caplog).count("outbox_bypassed"), caplog.text.count("permission denied")) == (1, 1)


def test_the_command_writes_a_task_and_rolls_it_back(outbox, engine, written, tmp_path):
    (tmp_path / "tasks.py").write_text(
        f"import celery, relay.celery\nplain = celery.Celery()\n"
        f"app = relay.celery.Celery(broker='memory://')\n"
        f"app.conf.update(outbox_database='{engine.url.render_as_string(False)}', outbox_enabled=False)"
    )

    def check(name):
        argv, env = [sys.executable, "-m", "relay.celery", name], {"PATH": os.environ["PATH"]}
        done = subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout

    assert (check("tasks")[0], written(), outbox.sql("select is_called from relay.outbox_id_seq")) == (0, [], [(True,)])
    assert [check("tasks:plain")[0], check("missing")[0]] == [3, 2]
    with psycopg.connect(outbox.url) as conn:
        conn.execute("drop schema relay cascade")
    code, said = check("tasks")
    assert (code, "relay.outbox" in said) == (3, True)
