"""Tasks outside a transaction, which have connections of their own."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import celery
import psycopg
import pytest
import sqlalchemy as sa
from kombu.exceptions import EncodeError, OperationalError
from sqlalchemy.orm import Session

from relay import DatabaseUnavailable
from relay.celery import Celery, asend, bind, pool
from tests.harness.orm_writers import django_database
from tests.servers.base import wait_until
from tests.servers.pgbouncer import SUITES, run_pgbouncer
from tests.servers.proxy import Direction, FaultProxy
from tests.servers.redis import run_redis

every_driver = pytest.mark.parametrize("app", ["django", "psycopg2", "psycopg", "asyncpg"], indirect=True)
WAITING = "select pid from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"


@pytest.fixture
def proxy(outbox):
    with FaultProxy.before(outbox.url) as proxy:
        yield proxy


@pytest.fixture
def app(request, new_app, outbox, proxy, redis_url, monkeypatch):
    """An application that reaches its database through the proxy."""
    monkeypatch.setattr(pool, "_pools", {})
    driver, url = getattr(request, "param", "django"), proxy.url(outbox.url)
    database = None if driver == "django" else url.replace("postgresql:", f"postgresql+{driver}:")
    with django_database(url, "default"):
        yield new_app(broker_url=redis_url, outbox_database=database)


@pytest.mark.parametrize("app_class", [Celery, celery.Celery])
def test_threads_that_hold_the_whole_pool_of_the_engine(new_app, engine, written, redis_url, redis_client, app_class):
    app, all_hold = new_app(app_class, broker_url=redis_url), threading.Barrier(15)

    def request(number):
        with Session(engine) as session:
            session.execute(sa.text("select 1"))
            all_hold.wait(60)
            app.add.delay(number)
            all_hold.wait(60)

    with ThreadPoolExecutor(15) as threads:
        list(threads.map(request, range(15)))
    assert (len(written()), redis_client.llen("celery")) == ((15, 0) if app_class is Celery else (0, 15))


@every_driver
@pytest.mark.one_case
def test_the_connections_are_few_and_close_when_idle(app, outbox, proxy, written):
    with ThreadPoolExecutor(20) as threads, psycopg.connect(outbox.url) as locker:
        locker.execute("lock relay.outbox")
        calls = threads.map(app.add.delay, range(20))
        wait_until(lambda: len(outbox.sql(WAITING)) == pool.SIZE)
        wait_until(lambda: sum(len(one._jobs) for one in pool._pools.values()) == 20 - pool.SIZE)
    assert len(list(calls)) == len(written()) == 20
    wait_until(lambda: proxy.connections == 0)


def test_the_engines_arguments_and_listeners_apply(new_app, engine, outbox):
    own = sa.create_engine(engine.url.set(database="wrong"), connect_args={"application_name": "shop"})
    sa.event.listen(own, "do_connect", lambda _, __, ___, params: params.update(dbname=engine.url.database))
    sa.event.listen(own, "connect", lambda conn, _: conn.cursor().execute("set shop.tenant = 'a'"))
    seen = "current_setting('application_name') || current_setting('shop.tenant')"
    outbox.sql(f"alter table relay.outbox add seen text; alter table relay.outbox alter seen set default {seen}")
    with own.connect():  # SQLAlchemy rolls its very first connection back.
        new_app(outbox_database=own).add.delay()
    own.dispose()
    assert outbox.sql("select seen from relay.outbox") == [("shopa",)]


@every_driver
def test_a_connection_that_is_cut_or_turns_read_only_is_replaced(app, outbox, proxy, written):
    app.add.delay(1)
    proxy.cut()
    demote = "set_config('default_transaction_read_only', 'on', false)"
    outbox.sql(
        f"alter table relay.outbox add demoted text; alter table relay.outbox alter demoted set default {demote}"
    )
    app.add.delay(2)
    app.add.delay(3)
    assert written() == [1, 2, 3]


@every_driver
@pytest.mark.one_case
@pytest.mark.parametrize("connected", [True, False])
def test_a_frozen_database_is_asked_once(app, proxy, written, redis_client, monkeypatch, connected):
    if connected:
        app.add.delay("before")
    asked, wait_for = [], pool.Pool._wait_for
    monkeypatch.setattr(pool.Pool, "_wait_for", lambda *args: asked.append(1) or wait_for(*args))
    proxy.stall(*Direction)
    app.conf.outbox_timeout = 1
    for _ in range(5):
        app.add.delay("frozen")
    assert (len(asked), redis_client.llen("celery")) == (1, 5)
    (own,) = pool._pools.values()
    wait_until(lambda: not own._busy)
    proxy.resume()
    app.conf.outbox_timeout, clock = 30, pool.monotonic
    monkeypatch.setattr(pool, "monotonic", lambda: clock() + 30)
    app.add.delay("after")
    assert written() == ["before"] * connected + ["after"]


def test_a_write_that_was_given_up_does_not_arrive_later(app, outbox, written, redis_client):
    app.add.delay(1)
    app.conf.outbox_timeout = 0.5
    with psycopg.connect(outbox.url) as locker:
        locker.execute("lock relay.outbox")
        app.add.delay(2)
        locker.commit()
        locker.execute("lock relay.outbox")
    assert (written(), redis_client.llen("celery")) == ([1], 1)


def test_a_remembered_outage_does_not_stop_a_task_without_another_way(app, new_app, proxy, written, monkeypatch):
    monkeypatch.setattr(pool, "monotonic", lambda: 0)
    with run_redis() as stopped:
        without_broker = new_app(broker_url=stopped.url, outbox_database=None, task_publish_retry=False)
    without_broker.conf.broker_transport_options = {"max_retries": 0}
    for task, options in (app.add, {"key": "k"}), (without_broker.add, True):
        proxy.refuse()
        proxy.cut()
        app.add.delay(0)
        with pytest.raises(DatabaseUnavailable):
            app.add.apply_async([0], outbox={"key": "k"})
        proxy.resume()
        task.apply_async([1], outbox=options)
    assert written() == [1, 1]


def test_one_refused_task_does_not_divert_the_others(app, outbox, written, redis_client, caplog):
    outbox.sql("alter table relay.outbox add check (payload::text not like '%s3cret%')")
    app.add.delay("s3cret")
    app.add.delay("next")
    assert (written(), redis_client.llen("celery")) == (["next"], 1)
    assert "23514" in caplog.text
    assert "s3cret" not in caplog.text


def test_a_group_is_one_write(app, outbox, proxy, written, redis_client):
    celery.group([*map(app.add.s, range(1999)), app.add.s(1999) | app.add.s()], app=app).delay()
    assert outbox.sql("select count(distinct xmin::text) from relay.outbox") == [(1,)]
    with pytest.raises(EncodeError):
        celery.group([app.add.s(1), app.add.s(object())], app=app).delay()
    proxy.refuse()
    proxy.cut()
    celery.group(map(app.add.s, range(20)), app=app).delay()
    assert (written(), redis_client.llen("celery")) == ([*range(2000)], 20)


def test_the_tasks_of_a_closed_session_go_to_the_broker_too(new_app, engine, outbox, redis_url, redis_client):
    app = new_app(broker_url=redis_url)
    outbox.sql("drop schema relay cascade")
    with Session(engine) as session, bind(session):
        app.add.delay(items := [1])
        items.append(2)
    with app.connection_for_read() as connection:
        assert connection.default_channel.basic_get("celery", no_ack=True).decode()[0] == [[1]]


@every_driver
def test_the_event_loop_goes_on_during_asend(app, outbox, written):

    async def main():
        with psycopg.connect(outbox.url) as locker:
            locker.execute("lock relay.outbox")
            sending = asyncio.create_task(asend(app.add.s(1), task_id="chosen"))
            await asyncio.to_thread(wait_until, lambda: outbox.sql(WAITING))
        return await sending

    assert (asyncio.run(main()).id, written()) == ("chosen", [1])


@pytest.mark.long
def test_a_transaction_pooler_passes_no_setting_on(new_app, outbox, written):
    with run_pgbouncer(min(SUITES), outbox.url, pool_size=1) as (url, _), django_database(url, "default") as connection:
        app = new_app(outbox_database=None)
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(app.add.delay, range(40)))
        assert connection.cursor().execute("show statement_timeout").fetchone() == ("0",)
    assert sorted(written()) == [*range(40)]


def test_without_database_and_broker_a_group_raises_kombus_error(new_app, engine):
    with run_redis() as stopped:
        missing = sa.create_engine(engine.url.set(database="missing"))
        app = new_app(broker_url=stopped.url, outbox_database=missing, task_publish_retry=False)
        app.add.apply_async(outbox=False)
    with pytest.raises(OperationalError):
        celery.group(app.add.s(1), app.add.s(2), app=app).delay()

    @app.task(bind=True, shared=False)
    def parent(self):
        with pytest.raises(OperationalError):
            celery.group(app.add.s(1), app.add.s(2), app=app).delay()
        return len(self.request.children)

    assert parent.apply().get() == 0
