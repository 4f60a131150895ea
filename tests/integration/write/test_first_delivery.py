"""The context manager `first_delivery`, on every connection that `publish` takes."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from relay import InvalidMessage, NoTransaction, UsageError, first_delivery
from tests.harness.each_writer import Undo, is_asynchronous
from tests.harness.orm_models import Order
from tests.harness.writers import WRITERS, block, settled


@pytest.fixture
def applied(relay_database_url):
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute("create table orders (id int)")
        yield lambda: [number for (number,) in conn.execute("select id from orders order by id")]


QUICK = ("psycopg_autocommit", "asyncpg_connection", "django_alias", "sqlalchemy_async_session")


@pytest.mark.parametrize("name", [pytest.param(one, marks=[pytest.mark.long] * (one not in QUICK)) for one in WRITERS])
def test_each_message_is_applied_once(name, relay_database_url, applied):
    def guard(writer, message_id):
        manager = first_delivery(writer.conn, "billing", message_id)
        return manager if is_asynchronous(writer) else block(lambda: manager)()

    async def deliver(writer, message_id, number, error=None):
        """It has no `if`, and commits although its block fails."""
        async with writer.transaction():
            with suppress(Undo):
                async with guard(writer, message_id) as first:
                    await settled(writer.execute(f"insert into orders values ({number})"))
                    if error:
                        raise error
        return first

    async def work():
        one = uuid4()
        async with WRITERS[name](relay_database_url) as writer:
            answers = [await deliver(writer, form, 1) for form in (one, str(one), str(one).encode())]
            assert answers == [True, False, False]
            assert [await deliver(writer, "2", -2, Undo()), await deliver(writer, "2", 2)] == [True, True]
            with suppress(Undo):
                async with writer.transaction():
                    async with guard(writer, "3"):
                        pass
                    raise Undo
            assert await deliver(writer, "3", 3) is True
            if writer.commits_at_once:
                with pytest.raises(NoTransaction):
                    async with guard(writer, "4"):
                        pass

    asyncio.run(work())
    assert applied() == [1, 2, 3]


def test_a_session_forgets_the_objects_of_a_duplicate(relay_database_url, applied):
    engine = sa.create_engine(relay_database_url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sa.NullPool)
    with orm.Session(engine) as session:
        for number in (1, 2):
            with first_delivery(session, "billing", "same"):
                session.add(Order(id=number))
            session.commit()
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as conn:
        with pytest.raises(NoTransaction), first_delivery(conn, "billing", "other"):
            pass
    assert applied() == [1]


def test_the_block_commits_nothing_and_the_retention_is_stored(relay_database_url):
    kept = "select round(extract(epoch from expires_at - processed_at)) from relay.processed_messages"
    with psycopg.connect(relay_database_url) as conn:
        with first_delivery(conn, "billing", "1", retention=timedelta(hours=1)):
            pass
        assert conn.execute(kept).fetchall() == [(3600,)]
        conn.rollback()
        assert conn.execute(kept).fetchall() == []


def test_misuse_is_an_error(relay_database_url):
    with psycopg.connect(relay_database_url) as conn:
        with pytest.raises(UsageError, match="is a context manager"):
            bool(first_delivery(conn, "billing", "1"))
        for wrong in (None, "", b"\xff", 7, "x" * 1025):
            with pytest.raises(InvalidMessage, match=r"^message_id: expected"):
                first_delivery(conn, "billing", wrong)
        with pytest.raises(InvalidMessage, match=r"^retention: expected a positive timedelta"):
            first_delivery(conn, "billing", "1", retention=30)
        with pytest.raises(UsageError, match="commit after the block"), first_delivery(conn, "billing", "1"):
            conn.rollback()
        conn.rollback()
        with pytest.raises(UsageError, match="expected an asynchronous connection"):
            asyncio.run(first_delivery(conn, "billing", "1").__aenter__())
