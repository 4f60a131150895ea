"""A message is committed with the application's changes, however a library chooses its connection or its commit."""

import asyncio

import flask
import flask_sqlalchemy
import psycopg
import pytest
import sqlalchemy as sa
import transaction
import zope.sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sa_asyncio
from sqlalchemy.ext.horizontal_shard import ShardedSession

from relay import NoTransaction, UsageError, apublish, enqueue, publish
from tests.harness.orm_models import Base, Order


@pytest.fixture
def url(relay_database_url):
    return relay_database_url.replace("postgresql:", "postgresql+psycopg:")


@pytest.fixture
def engines(url):
    """Two engines of one database, so that a message on the wrong one would be written."""
    return [sa.create_engine(url, poolclass=sa.NullPool) for _ in range(2)]


@pytest.fixture
def committed(relay_database_url):
    """A function that returns, for each message, the id of the order from the same transaction, or None."""
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute("create table orders (id int primary key)")
        query = "select o.id from relay.outbox m left join orders o on o.xmin = m.xmin order by m.id"
        yield lambda: [order for (order,) in conn.execute(query)]


def routing(is_write):
    def session(writer, other):
        class Routing(orm.Session):
            def get_bind(self, mapper=None, clause=None):
                return writer if is_write(self, mapper, clause) else other

        return Routing()

    return session


def sharded(writer, other):
    def all_shards(*_, **__):
        return ["a", "b"]

    shards = {"a": other, "b": writer}
    return ShardedSession(lambda *_, **__: "b", identity_chooser=all_shards, execute_chooser=all_shards, shards=shards)


KNOWN_IN_ADVANCE = {
    "flushing": routing(lambda session, mapper, clause: session._flushing),
    "statement": routing(lambda session, mapper, clause: mapper is not None or isinstance(clause, sa.UpdateBase)),
    "binds": lambda writer, other: orm.Session(binds={Base: writer}),
}
SESSIONS = {
    **KNOWN_IN_ADVANCE,
    "mapper": routing(lambda session, mapper, clause: mapper is not None),
    "binds and default": lambda writer, other: orm.Session(other, binds={Order.__table__: writer}),
    "shards": sharded,
}


@pytest.mark.parametrize("name", SESSIONS)
def test_the_message_follows_the_order(name, engines, committed):
    with SESSIONS[name](*engines) as session:
        for number, flush in enumerate([True, False]):
            session.connection(bind_arguments={"bind": engines[1]}).execute(sa.text("select 1"))
            session.add(Order(id=number))
            if flush:
                session.flush()
            publish(session, "k", 1)
            with session.begin_nested() as savepoint:
                publish(session, "undone", 1)
                savepoint.rollback()
            session.commit()
    assert committed() == [0, 1]


@pytest.mark.one_case
@pytest.mark.parametrize("name", sorted(SESSIONS, key=lambda name: name != "mapper"))
def test_a_message_before_its_order_is_committed_with_it_or_refused(name, engines, committed):
    def work():
        with SESSIONS[name](*engines) as session:
            publish(session, "k", 1)
            session.add(Order(id=1))
            session.commit()

    if name in KNOWN_IN_ADVANCE:
        work()
    else:
        with pytest.raises(UsageError, match="pass the connection of your changes"):
            work()
    assert committed() == [1] * (name in KNOWN_IN_ADVANCE)


@pytest.mark.parametrize("name", ["before_commit", "before_flush", "after_flush"])
@pytest.mark.one_case
def test_a_message_from_an_event_of_the_session(name, engines, committed):
    with SESSIONS["mapper"](*engines) as session:
        sa.event.listen(session, name, lambda *_: publish(session, "k", 1))
        session.add(Order(id=1))
        session.commit()
    assert committed() == [1]


def test_changes_on_two_connections_are_refused_unless_one_has_no_outbox(engines, committed):
    for other in (engines[1], sa.create_engine("sqlite://", poolclass=sa.NullPool)):
        with orm.Session(other, binds={Order: engines[0]}) as session:
            session.execute(sa.text("create table elsewhere (id int)"))
            session.execute(sa.insert(Order).values(id=1))
            if other is engines[1]:
                with pytest.raises(UsageError, match="writes on 2 connections"):
                    publish(session, "k", 1)
            else:
                publish(session, "k", 1)
                session.commit()
        other.dispose()
    assert committed() == [1]


def test_a_bind_key_of_flask_sqlalchemy(url, committed):
    app, db = flask.Flask(__name__), flask_sqlalchemy.SQLAlchemy()
    app.config.update(SQLALCHEMY_DATABASE_URI=url, SQLALCHEMY_BINDS={"shop": url})
    db.init_app(app)

    class Orders(db.Model):
        __bind_key__ = "shop"
        id = sa.Column(sa.Integer, primary_key=True)

    with app.app_context():
        db.session.add(Orders(id=1))
        publish(db.session, "k", 1)
        db.session.commit()
        for engine in db.engines.values():
            engine.dispose()
    assert committed() == [1]


def test_zope_sqlalchemy_commits_a_lone_message(engines, committed):
    manager, factory = transaction.TransactionManager(explicit=True), orm.sessionmaker(engines[0])
    zope.sqlalchemy.register(factory, transaction_manager=manager)
    for target in (factory, lambda: orm.scoped_session(factory), lambda: factory().connection()):
        with manager:
            enqueue(target(), "k", [], dedupe_key=str(len(committed())))
    manager.begin()
    enqueue(factory(), "aborted", [])
    manager.abort()
    assert len(committed()) == 3


def test_an_asynchronous_scoped_session_with_binds(url, committed):
    async def work():
        one, two = (sa_asyncio.create_async_engine(url, poolclass=sa.NullPool) for _ in range(2))
        factory = sa_asyncio.async_sessionmaker(one, binds={Order: two})
        session = sa_asyncio.async_scoped_session(factory, asyncio.current_task)
        session.add(Order(id=1))
        await asyncio.gather(apublish(session, "k", 1))
        await session.commit()
        await session.remove()

    asyncio.run(work())
    assert committed() == [1]


def test_a_busy_connection_in_autocommit_is_not_in_a_transaction(relay_database_url, committed):
    with psycopg.connect(relay_database_url, autocommit=True) as conn, conn.pipeline():
        conn.execute("insert into orders values (1)")
        with pytest.raises(NoTransaction):
            publish(conn, "k", 1)
        with conn.transaction():
            conn.execute("insert into orders values (2)")
            publish(conn, "k", 1)

    async def work():
        async with await psycopg.AsyncConnection.connect(relay_database_url, autocommit=True) as conn:
            with pytest.raises(NoTransaction):
                await asyncio.gather(conn.execute("select pg_sleep(0.01)"), apublish(conn, "k", 1))

    asyncio.run(work())
    assert committed() == [2]


def test_a_write_that_is_awaited_after_the_commit_is_an_error(relay_database_url, url, committed):
    async def late(conn, select):
        await conn.execute(select)
        write = apublish(conn, "k", 1)
        await conn.commit()
        with pytest.raises(NoTransaction, match="ended before this call was awaited"):
            await write

    async def work():
        async with await psycopg.AsyncConnection.connect(relay_database_url) as conn:
            await late(conn, "select 1")
        async with sa_asyncio.AsyncSession(sa_asyncio.create_async_engine(url, poolclass=sa.NullPool)) as session:
            await late(session, sa.text("select 1"))

    asyncio.run(work())
    assert committed() == []


def test_a_commit_in_sql_leaves_some_drivers_without_a_transaction(relay_database_url, committed):
    def write_after_commit(conn):
        conn.execute(sa.text("commit"))
        with pytest.raises(NoTransaction, match="not with SQL"):
            publish(conn, "k", 1)
        conn.rollback()
        publish(conn, "rolled back", 1)

    async def work():
        url = relay_database_url.replace("postgresql:", "postgresql+asyncpg:")
        async with sa_asyncio.create_async_engine(url, poolclass=sa.NullPool).connect() as conn:
            await conn.run_sync(write_after_commit)

    url = relay_database_url.replace("postgresql:", "postgresql+psycopg2:")
    with sa.create_engine(url, poolclass=sa.NullPool).connect() as conn:
        write_after_commit(conn)
    asyncio.run(work())
    assert committed() == []
