"""Which transaction a task joins, and what happens without one."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context

import psycopg
import pytest
import sqlalchemy as sa
from django.db import transaction
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from relay import DatabaseUnavailable, UsageError
from relay.celery import Celery, bind
from tests.harness.orm_writers import django_database


class Undo(Exception):
    pass


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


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
                    add.delay(number)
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
