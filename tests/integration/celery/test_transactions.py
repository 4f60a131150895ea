"""Which transaction a task joins, and what happens without one."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context

import celery
import psycopg
import pytest
import sqlalchemy as sa
from asgiref.sync import async_to_sync, sync_to_async
from django.db import DataError, connection, connections, transaction
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from relay import DatabaseUnavailable, UsageError
from relay.celery import Celery, asend, bind
from relay.jobs import job
from tests.harness.orm_models import Base, Order
from tests.harness.orm_writers import django_database
from tests.servers.base import wait_until
from tests.servers.proxy import Direction, FaultProxy


class Undo(Exception):
    pass


def noop():
    pass


@pytest.fixture
def add(new_app, engine):
    Base.metadata.create_all(engine)
    return new_app().add


@pytest.fixture
def django_app(new_app, relay_database_url):
    class App(Celery):
        task_cls = "celery.contrib.django.task:DjangoTask"  # As Celery's fix-up for Django does.

    with django_database(relay_database_url, "default"), django_database(relay_database_url, "billing"):
        yield new_app(App, outbox_database=None)


def test_django(django_app, written):
    add = django_app.add
    add.delay("at once")
    with transaction.atomic():
        add.delay("committed")
        add.delay_on_commit("with the commit")
        with suppress(Undo), transaction.atomic():
            add.delay("savepoint")
            add.apply_async_on_commit(["savepoint"])
            raise Undo
        transaction.on_commit(lambda: add.delay("after the commit"))
        assert written() == ["at once"]
    with suppress(Undo), transaction.atomic():
        (add.s("chain") | add.s()).delay()
        raise Undo
    with suppress(Undo), transaction.atomic("billing"), bind("billing"):
        add.delay("other database")
        raise Undo
    assert written() == ["at once", "committed", "with the commit", "after the commit"]


def test_a_transaction_on_another_database_of_django_refuses_the_task(django_app, new_app, written, monkeypatch):
    from django_tasks import task

    from relay.django.task_backend import OutboxBackend

    monkeypatch.delenv("DJANGO_ALLOW_ASYNC_UNSAFE")
    backend = OutboxBackend("default", {})

    @async_to_sync
    async def in_coroutine(send):
        await send()

    async def delay():
        django_app.add.delay()

    senders = [
        django_app.add.delay,
        django_app.add.delay_on_commit,
        job(kind="noop")(lambda: None).delay,
        lambda: backend.enqueue(task(noop), [], {}),
        lambda: in_coroutine(delay),
        lambda: in_coroutine(lambda: asend(django_app.add.s())),
        lambda: in_coroutine(job(kind="noop")(lambda: None).adelay),
    ]
    for count, send in enumerate(senders, 1):
        with transaction.atomic("billing"):
            with pytest.raises(UsageError):
                send()
            with transaction.atomic():
                send()
            transaction.on_commit(send, using="billing")
        assert len(written()) == 2 * count
    with transaction.atomic(), pytest.raises(UsageError):
        new_app().add.delay()  # Its outbox_database is an engine.


def test_djangos_other_database_with_manual_commits_counts_once_it_has_written(django_app, written):
    transaction.set_autocommit(False, "billing")
    with connections["billing"].cursor() as cursor:
        cursor.execute("select 1")
        django_app.add.delay(1)
        cursor.execute("create table invoices ()")
        with pytest.raises(UsageError):
            django_app.add.delay(2)
    assert written() == [1]


def test_django_in_an_asynchronous_view(django_app, written, monkeypatch):
    monkeypatch.delenv("DJANGO_ALLOW_ASYNC_UNSAFE")

    async def view():
        django_app.add.delay(1)

    asyncio.run(view())
    assert written() == [1]


def test_django_replaces_a_connection_that_the_server_has_closed(django_app, outbox, written):
    django_app.add.delay(1)
    others = "datname = current_database() and pid <> pg_backend_pid()"
    outbox.sql(f"select pg_terminate_backend(pid, 30000) from pg_stat_activity where {others}")
    django_app.add.delay(2)
    assert written() == [1, 2]


def test_eager_tasks_run_in_place_and_on_commit(django_app, written):
    django_app.conf.task_always_eager = True
    ran = []

    @django_app.task(shared=False)
    def note(text):
        ran.append(text)

    with transaction.atomic():
        note.delay_on_commit("last")
        note.apply_async(["first"], outbox={"key": "k"})
    assert (ran, written()) == (["first", "last"], [])


@pytest.mark.parametrize("kind", ["session", "scoped session", "connection"])
def test_sqlalchemy(add, engine, written, kind):
    opened = engine.connect() if kind == "connection" else orm.Session(engine)
    with opened as conn, bind(orm.scoped_session(lambda: conn) if kind == "scoped session" else conn):
        with conn.begin():
            add.delay(1)
            with suppress(Undo), conn.begin_nested():
                with conn.begin_nested():
                    add.delay("savepoint")
                raise Undo
            with conn.begin_nested():
                add.delay(2)
            conn.begin_nested()  # The commit releases it.
            assert written() == []
        with suppress(Undo), conn.begin():
            add.delay("rolled back")
            raise Undo
        add.delay("at once")
        assert written() == [1, 2, "at once"]


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
@pytest.mark.parametrize("kind", ["session", "connection"])
def test_asyncio(new_app, engine, written, kind, driver):
    url = engine.url.set(drivername=f"postgresql+{driver}")
    add = new_app(outbox_database=url if driver == "asyncpg" else engine).add

    async def request(engine, number):
        async with AsyncSession(engine) if kind == "session" else engine.connect() as conn, bind(conn):
            with suppress(Undo):
                async with conn.begin():
                    add.delay(number) if number < 2 else await asend(add.s(number))
                    await asyncio.sleep(0)
                    savepoint = await conn.begin_nested()
                    add.delay(-1)
                    await savepoint.rollback()
                    if number % 2:
                        raise Undo
            late = asyncio.create_task(after_the_block(number))
        await late

    async def after_the_block(number):
        add.delay(number + 10)

    async def main():
        asynchronous = create_async_engine(url, poolclass=sa.NullPool)
        await asyncio.gather(*(request(asynchronous, number) for number in range(4)))

    asyncio.run(main())
    assert sorted(written()) == [0, 2, 10, 11, 12, 13]


STEPS = {
    "add": lambda session: session.add(Order()),
    "insert": lambda session: session.execute(sa.text("insert into orders values (default)")),
    "read": lambda session: session.execute(sa.text("select 1")),
    "commit": orm.Session.commit,
    "rollback": orm.Session.rollback,
}


@pytest.mark.parametrize(
    ("steps", "sent"),
    [
        ("delay", True),
        ("read delay", True),
        ("add commit delay rollback", True),
        ("add commit read delay", True),
        ("add commit read delay raise", True),
        ("delay add commit", True),
        ("delay rollback", False),
        ("delay raise", False),
        ("add delay", False),
        ("delay add", False),
        ("insert delay", False),
        ("add commit insert delay raise", False),
    ],
)
def test_a_session_that_is_closed(add, engine, written, steps, sent):
    with suppress(Undo), orm.Session(engine) as session, bind(session):
        for step in steps.split():
            if step == "raise":
                raise Undo
            STEPS.get(step, lambda _: add.delay(1))(session)
    assert written() == [1] * sent


def test_tasks_of_a_sessions_listeners(add, engine, outbox, written):
    with orm.Session(engine) as session, bind(session):
        sa.event.listen(session, "after_flush", lambda *_: add.delay("flush"))
        sa.event.listen(session, "after_commit", lambda _: add.delay("commit"))
        session.add(Order())
        session.commit()
    assert written() == ["flush", "commit"]
    assert outbox.sql("select count(*) from relay.outbox o join orders on o.xmin = orders.xmin") == [(1,)]


def test_a_task_that_cannot_be_written_fails_the_commit(add, engine, outbox):
    async def main():
        asynchronous = create_async_engine(engine.url, pool_size=1)
        for conn in AsyncSession(asynchronous), asynchronous.connect():
            async with conn, bind(conn):
                await conn.execute(sa.insert(Order))
                add.delay(1)
                with pytest.raises(sa.exc.ProgrammingError):
                    await conn.commit()
        async with asynchronous.begin() as conn:
            assert await conn.scalar(sa.func.count(Order.id)) == 0
        await asynchronous.dispose()

    outbox.sql("alter table relay.outbox rename to gone")
    asyncio.run(main())


def test_psycopg(add, outbox, written):
    with psycopg.connect(outbox.url, autocommit=True) as conn, bind(conn):
        with conn.transaction(force_rollback=True):
            add.delay(1)
        add.delay(2)
    assert written() == [2]


def test_another_thread_is_not_bound(add, engine, written):
    with orm.Session(engine) as session, bind(session), ThreadPoolExecutor(1) as thread:
        add.delay(1)
        thread.submit(add.delay, 2).result()
        session.rollback()
    assert written() == [2]


def test_mistakes_of_binding(engine, relay_database_url):
    with pytest.raises(UsageError), bind(engine):
        pass

    async def raw():
        async with await psycopg.AsyncConnection.connect(relay_database_url) as conn, bind(conn):
            pass

    with pytest.raises(UsageError, match="SQLAlchemy"):
        asyncio.run(raw())
    # As FastAPI runs a synchronous dependency.
    binding = bind(orm.Session(engine))
    copy_context().run(binding.__enter__)
    with pytest.raises(UsageError, match="async def"):
        copy_context().run(binding.__exit__, None)


def test_without_the_database_a_task_goes_to_the_broker(new_app, engine, redis_url, redis_client):
    app = new_app(broker_url=redis_url, outbox_database=sa.create_engine(engine.url.set(database="missing")))
    app.add.delay(1)
    with pytest.raises(DatabaseUnavailable):
        app.add.apply_async([2], outbox={"key": "ordered"})
    assert redis_client.llen("celery") == 1


def test_a_coroutine_joins_the_transaction_of_its_queries(django_app, written, monkeypatch):
    monkeypatch.delenv("DJANGO_ALLOW_ASYNC_UNSAFE")

    @async_to_sync
    async def send(text):
        django_app.add.delay(text)
        await asend(django_app.add.s(text))

    with suppress(Undo), transaction.atomic():
        send("rolled back")
        raise Undo
    with transaction.atomic():
        send("committed")
        assert written() == []
    send("at once")
    assert written() == ["committed", "committed", "at once", "at once"]


def test_a_coroutine_does_not_wait_for_a_thread_that_waits_for_it(django_app, written):
    django_app.conf.outbox_timeout = 0.1

    async def main():
        began, sent = asyncio.Event(), asyncio.Event()

        async def inner():
            began.set()
            await sent.wait()

        sibling = asyncio.create_task(sync_to_async(lambda: async_to_sync(inner)())())  # noqa: PLW0108
        await began.wait()
        django_app.add.delay(1)
        sent.set()
        await sibling

    with transaction.atomic():
        async_to_sync(main)()
        assert written() == []
    assert written() == [1]


def test_a_transaction_that_can_only_roll_back_drops_a_task_without_an_error(django_app, written, caplog):
    with transaction.atomic():
        transaction.set_rollback(True)
        django_app.add.delay(1)
    with transaction.atomic():
        with suppress(DataError):
            connection.cursor().execute("select 1 / 0")
        django_app.add.delay(2)
    assert (written(), [record.code for record in caplog.records]) == ([], ["tasks_dropped"] * 2)


def test_the_task_of_a_read_only_transaction_follows_its_commit(django_app, add, engine, written):
    connection.cursor().execute("set default_transaction_read_only = on")
    with transaction.atomic():
        django_app.add.delay(1)
        assert written() == []
    replica = sa.create_engine(
        engine.url, poolclass=sa.NullPool, connect_args={"options": "-c default_transaction_read_only=on"}
    )
    with orm.Session(replica) as session, bind(session), session.begin():
        add.delay(2)
    assert written() == [1, 2]


@pytest.mark.parametrize("backend", ["redis", "cache+memory://"])
def test_waiting_for_an_uncommitted_task_fails_at_once(django_app, new_app, redis_url, backend):
    app = new_app(outbox_database=None, result_backend=redis_url if backend == "redis" else backend)
    one = app.add.s
    with transaction.atomic():
        for work in one(), one() | one(), celery.group(one(), one(), app=app), celery.chord([one()], one(), app=app):
            with pytest.raises(UsageError, match="outbox=False"):
                work.delay().get(timeout=20)
        committed = app.add.delay()
    with transaction.atomic():
        assert committed.get(timeout=30, on_interval=lambda: app.backend.mark_as_done(committed.id, 1)) == 1


def test_a_session_that_only_reads_after_its_commit_can_wait_for_a_task(new_app, add, engine, written):
    app = new_app(result_backend="cache+memory://")
    with orm.Session(engine) as session, bind(session):
        session.add(order := Order())
        with pytest.raises(UsageError):
            app.add.delay(0).get(timeout=20)
        session.commit()
        result = app.add.delay(order.id)
        assert result.get(timeout=30, on_interval=lambda: app.backend.mark_as_done(result.id, written())) == [0, 1]


def test_a_commit_does_not_wait_for_the_event_of_its_task(django_app, new_app, written, redis_url, redis_client):
    redis_client.config_resetstat()
    with FaultProxy.before(redis_url) as proxy:
        app = new_app(outbox_database=None, broker_url=proxy.url(redis_url), task_send_sent_event=True)
        proxy.stall(*Direction)
        with transaction.atomic():
            app.add.delay(1)
        assert written() == [1]
        proxy.resume()
        wait_until(lambda: "cmdstat_publish" in redis_client.info("commandstats"))


def test_delay_on_commit_overtakes_earlier_callbacks(django_app, written):
    with transaction.atomic():
        transaction.on_commit(lambda: django_app.add.delay("callback"))
        django_app.add.delay_on_commit("task")
    assert written() == ["task", "callback"]
