"""Programs that run with plain Celery and with ours: the same tasks leave, and the same rows commit."""

import asyncio
from contextlib import closing, nullcontext, suppress

import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from django.db import IntegrityError, connections, transaction
from psycopg_pool import ConnectionPool
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from relay.celery import asend, bind, pool
from tests.harness.orm_models import Base, Order
from tests.harness.orm_writers import django_database
from tests.integration.celery.conftest import both
from tests.servers.base import wait_until

IDS = [1, 1, 2, 2, 3, 3, 4, 4, 5, 5]
"""Every second insert fails."""


@pytest.fixture(autouse=True)
def _orders(engine, monkeypatch):
    monkeypatch.setattr(pool, "_pools", {})
    Base.metadata.create_all(engine)


@pytest.fixture
def lender(outbox):
    """A pool of psycopg with one connection, and an engine that borrows from it, as SQLAlchemy's manual shows."""

    def configure(conn):
        conn.isolation_level = psycopg.IsolationLevel.SERIALIZABLE

    with ConnectionPool(outbox.url, min_size=1, close_returns=True, configure=configure, open=True) as lender:
        yield lender, sa.create_engine("postgresql+psycopg://", poolclass=sa.NullPool, creator=lender.getconn)


def state_of(lender):
    with lender.connection() as conn:
        settings = conn.execute("select name, setting from pg_settings where source = 'session'").fetchall()
        return conn.info.backend_pid, conn.autocommit, conn.isolation_level, settings


@both
def test_a_borrowed_connection_goes_back_at_once_and_unchanged(app_with, sent, lender, outbox):
    lender, engine = lender
    add, before = app_with(outbox_database=engine).add, state_of(lender)
    for number in range(5):
        add.delay(number)
        assert lender.get_stats()["pool_available"] == 1
        with orm.Session(engine) as session:
            session.execute(sa.insert(Order))
            session.rollback()
    assert (sent(), outbox.sql("select count(*) from orders"), state_of(lender)) == (5, [(0,)], before)


def test_a_borrowed_connection_goes_back_unchanged_after_a_refused_write(new_app, lender, outbox, redis_url):
    lender, engine = lender
    before = state_of(lender)
    outbox.sql("alter table relay.outbox add check (false)")
    new_app(broker_url=redis_url, outbox_database=engine).add.delay(1)
    assert state_of(lender) == before


def test_a_borrowed_connection_goes_back_unchanged_after_a_timeout(new_app, lender, outbox, redis_url, written):
    lender, engine = lender
    app, before = new_app(broker_url=redis_url, outbox_database=engine), state_of(lender)
    app.add.delay(1)
    app.conf.outbox_timeout = 0.5
    with psycopg.connect(outbox.url) as locker:
        locker.execute("lock relay.outbox")
        app.add.delay(2)
    wait_until(lambda: not any(one._busy for one in pool._pools.values()))
    assert (state_of(lender), written()) == (before, [1])


@both
def test_djangos_pool_is_left_alone(app_with, sent, outbox, monkeypatch):
    with django_database(outbox.url, "default") as connection:
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "pool", {"min_size": 1, "max_size": 1})
        try:
            add = app_with(outbox_database=None).add
            for number in range(3):
                add.delay(number)
                with transaction.atomic():
                    connection.cursor().execute("insert into orders values (default)")
                    transaction.set_rollback(True)
                connection.close()
            assert connection.pool.get_stats()["requests_num"] == 3
        finally:
            connection.close()
            connection.close_pool()
    assert (sent(), outbox.sql("select count(*) from orders")) == (3, [(0,)])


@both
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_later_rollback_spares_the_task_of_a_committed_row(app_with, sent, engine, driver):
    own = sa.create_engine(engine.url.set(drivername=f"postgresql+{driver}"), poolclass=sa.NullPool)
    add = app_with().add
    with orm.Session(own) as session, bind(session):
        for number in IDS:
            try:
                session.add(order := Order(id=number))
                session.commit()
                add.delay(order.id)
                assert sent() == number
                session.expunge(order)
            except sa.exc.IntegrityError:
                session.rollback()
    assert sent() == 5


@both
def test_the_same_on_a_connection(app_with, sent, engine):
    add = app_with().add
    with engine.connect() as conn, bind(conn):
        for number in IDS:
            try:
                conn.execute(sa.insert(Order).values(id=number))
                conn.commit()
                add.delay(conn.scalar(sa.func.max(Order.id)))
            except sa.exc.IntegrityError:
                conn.rollback()
    assert sent() == 5


@both
@pytest.mark.parametrize("kind", ["session", "connection"])
def test_the_same_with_asyncio(app_with, sent, engine, kind):
    add = app_with().add

    async def main():
        own = create_async_engine(engine.url.set(drivername="postgresql+asyncpg"), poolclass=sa.NullPool)
        async with AsyncSession(own) if kind == "session" else own.connect() as conn, bind(conn):
            for number in IDS:
                try:
                    await conn.execute(sa.insert(Order).values(id=number))
                    await conn.commit()
                    newest = await conn.scalar(sa.func.max(Order.id))
                    add.delay(newest) if number % 2 else await asend(add.s(newest))
                except sa.exc.IntegrityError:
                    await conn.rollback()

    asyncio.run(main())
    assert sent() == 5


@both
def test_the_same_in_django_without_autocommit(app_with, sent, outbox):
    with django_database(outbox.url, "default"):
        add, cursor = app_with(outbox_database=None).add, connections["default"].cursor()
        transaction.set_autocommit(False)
        for number in IDS:
            try:
                cursor.execute("insert into orders values (%s)", [number])
                transaction.commit()
                cursor.execute("select 1")
                add.delay(number)
            except IntegrityError:
                transaction.rollback()
    assert sent() == 5


@both
@pytest.mark.parametrize("driver", [psycopg, psycopg2])
def test_the_same_on_a_connection_of_the_driver(app_with, sent, outbox, driver):
    add = app_with().add
    with closing(driver.connect(outbox.url)) as conn, bind(conn):
        for number in IDS:
            try:
                conn.cursor().execute("insert into orders values (%s)", [number])
                conn.commit()
                add.delay(number)
            except driver.IntegrityError:
                conn.rollback()
    assert sent() == 5


@pytest.mark.parametrize("driver", [psycopg, psycopg2])
def test_a_task_ahead_of_a_block_s_first_change_rolls_back_with_it(new_app, outbox, driver):
    app = new_app()
    with closing(driver.connect(outbox.url)) as conn:
        conn.cursor().execute("select 1")
        conn.commit()
        with bind(conn), bind(conn):
            app.add.delay(1)
            app.add.delay(2)
            assert outbox.count() == 0
            conn.rollback()
    assert outbox.count() == 0


@both
@pytest.mark.parametrize("how", ["another session", "an inner block", "a removed session", "around an inner block"])
def test_the_commit_may_be_any_in_the_block(app_with, sent, engine, how):
    add, session = app_with().add, orm.scoped_session(orm.sessionmaker(engine))
    with bind(session):
        session.execute(sa.select(Order))
        writer = orm.Session(engine) if how in ("another session", "an inner block") else session
        with bind(writer) if how == "an inner block" else nullcontext():
            writer.add(Order())
            writer.commit()
        if how == "a removed session":
            session.remove()
        with bind(session) if how == "around an inner block" else nullcontext():
            session.execute(sa.select(Order))
            add.delay(1)
        session.rollback()
    assert sent() == 1


@pytest.mark.parametrize(("sql", "arrives"), [("select * from orders for update", 1), ("select add_order()", 0)])
@pytest.mark.parametrize("bound_late", [False, True])
def test_a_closed_session_drops_its_tasks_only_with_changes(new_app, engine, outbox, written, sql, arrives, bound_late):
    outbox.sql("create function add_order() returns void language sql as 'insert into orders values (2)'")
    outbox.sql("insert into orders values (1)")
    with orm.Session(engine) as session:
        if bound_late:
            session.execute(sa.text(sql))
        with bind(session):
            if not bound_late:
                session.execute(sa.text(sql))
            new_app().add.delay(1)
    assert written() == [1] * arrives


def test_in_django_a_task_after_a_change_or_in_a_block_still_rolls_back(new_app, outbox, written):
    with django_database(outbox.url, "default") as connection:
        add = new_app(outbox_database=None).add
        transaction.set_autocommit(False)
        add.delay("before any commit")
        transaction.rollback()
        transaction.commit()
        with transaction.atomic():
            add.delay("in a block")
        transaction.rollback()
        connection.cursor().execute("insert into orders values (1)")
        add.delay("after a change")
        transaction.rollback()
    assert written() == []


CHANGES = [
    "insert into orders values (2)",
    "/* a */ -- b\n with new as (insert into orders values (2) returning id) select * from new",
    "select add_order()",
    "select * from orders for update",
]


@pytest.mark.parametrize("kind", ["session", "connection"])
def test_a_task_after_a_change_or_an_explicit_begin_still_rolls_back(new_app, engine, outbox, written, kind):
    outbox.sql("create function add_order() returns void language sql as 'insert into orders values (2)'")
    add = new_app().add
    with orm.Session(engine) if kind == "session" else engine.connect() as conn, bind(conn):
        conn.execute(sa.insert(Order).values(id=1))
        for step in [conn.begin, conn.begin_nested, *CHANGES]:
            conn.commit()
            conn.execute(sa.text(step)) if isinstance(step, str) else step()
            add.delay(str(step))
            conn.rollback()
    assert written() == []


def test_a_task_after_an_unflushed_change_still_rolls_back(new_app, engine, written):
    add = new_app().add
    with orm.Session(engine) as session, bind(session):
        session.add(order := Order(id=1))
        for change in lambda: setattr(order, "id", 2), lambda: session.delete(order), lambda: session.add(Order()):
            session.commit()
            change()
            add.delay(1)
            session.rollback()
    assert written() == []


def test_a_rollback_without_changes_warns_of_its_task(new_app, engine, caplog):
    with suppress(ZeroDivisionError), orm.Session(engine) as session, bind(session), session.begin():
        new_app().add.delay(1)
        raise ZeroDivisionError
    assert [record.code for record in caplog.records] == ["tasks_dropped"]
