"""The behaviour that we expect of libraries' private parts, and what happens if a release changes it."""

import asyncio
from contextlib import closing, nullcontext, suppress

import celery
import psycopg
import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from celery.result import denied_join_result
from django.db import connections, transaction

from relay.basics.private_api import UnsupportedLibrary
from relay.celery import bind
from tests.harness.orm_writers import django_database

CHANGE = "create table orders ()"


@pytest.fixture
def django_app(new_app, outbox, monkeypatch):
    with django_database(outbox.url, "default"), monkeypatch.context() as patch:
        patch.delenv("DJANGO_ALLOW_ASYNC_UNSAFE")
        yield new_app(outbox_database=None)


@pytest.mark.parametrize("in_pipeline", [False, True])
def test_psycopgs_blocks_are_followed_also_if_they_begin_before_bind(new_app, outbox, written, caplog, in_pipeline):
    add = new_app().add
    with closing(psycopg.connect(outbox.url)) as conn, conn.pipeline() if in_pipeline else nullcontext():
        with conn.transaction(force_rollback=True), bind(conn):
            add.delay("rolled back")
        with bind(conn):
            with conn.transaction():
                add.delay(1)
                with conn.transaction(force_rollback=True), conn.transaction():
                    add.delay("savepoint")
                with conn.transaction():
                    add.delay(2)
            with conn.transaction(force_rollback=True):
                add.delay("in a block without a change")
            add.delay(3)
    assert (written(), [record.code for record in caplog.records]) == ([1, 2, 3], ["tasks_dropped"] * 3)


@pytest.mark.parametrize("reads", [False, True])
@pytest.mark.parametrize("commit", ["in SQL", "by a psycopg that spells it differently"])
def test_a_task_after_an_unseen_commit_is_not_lost(new_app, outbox, written, commit, reads):
    with closing(psycopg.connect(outbox.url)) as conn, bind(conn):
        conn.execute(CHANGE)
        conn.execute("commit") if commit == "in SQL" else conn.wait(conn._exec_command(b"END"))
        if reads:
            conn.execute("select 1")
        new_app().add.delay(1)
    assert written() == [1]


def test_a_psycopg_that_bypasses_our_hook_is_refused(new_app, outbox):
    with closing(psycopg.connect(outbox.url)) as conn, bind(conn):
        del conn._exec_command
        conn.execute(CHANGE)
        conn.commit()
        with pytest.raises(UnsupportedLibrary, match=psycopg.__version__):
            new_app().add.delay(1)


def test_a_coroutine_joins_the_transaction_of_its_requests_thread(django_app, written):
    async def request():
        async with ThreadSensitiveContext():  # As Django's handler for ASGI does.
            block = transaction.atomic()
            await sync_to_async(block.__enter__)()
            django_app.add.delay("rolled back")
            await sync_to_async(block.__exit__)(KeyError, KeyError(), None)
            django_app.add.delay("at once")
            await sync_to_async(connections.close_all)()

    asyncio.run(request())
    assert written() == ["at once"]


def test_a_coroutine_that_outlives_its_caller_joins_none_of_its_later_transactions(django_app, written):
    async def main():
        began, tasks = asyncio.Event(), []

        async def late():
            await began.wait()
            django_app.add.delay(1)

        async def start():
            tasks.append(asyncio.create_task(late()))

        async def finish():
            began.set()
            await tasks[0]

        def view():
            async_to_sync(start)()
            with closing(connections["default"]), suppress(KeyError), transaction.atomic():
                async_to_sync(finish)()
                raise KeyError

        await sync_to_async(view, thread_sensitive=False)()

    asyncio.run(main())
    assert written() == [1]


def test_an_engine_with_options_keeps_its_pool_to_itself(new_app, engine, outbox, written):
    pool = engine.pool
    new_app(outbox_database=engine.execution_options(a=1).execution_options(b=2)).add.delay(1)
    assert (written(), engine.pool is pool, pool.checkedin()) == ([1], True, 0)


def test_a_name_finds_the_options_of_its_task_before_the_app_is_finalized(new_app, outbox):
    app = new_app()
    app.add.outbox = {"key": "k"}
    app.send_task("add")
    assert (outbox.sql("select key from relay.outbox"), app.finalized) == ([("k",)], False)


def test_a_plain_app_that_is_not_the_current_one_is_reported_when_it_is_finalized(new_app, caplog):
    new_app(celery.Celery).finalize()
    assert [record.code for record in caplog.records] == ["outbox_bypassed"]


@pytest.mark.parametrize("in_worker", [False, True])
def test_only_a_process_that_may_wait_declares_the_reply_queue_of_rpc(new_app, in_worker):
    app = new_app(result_backend="rpc://")
    with denied_join_result() if in_worker else nullcontext():
        app.add.delay(1)
    with app.connection_for_write() as connection:
        assert connection.default_channel._has_queue(app.backend.binding.name) != in_worker
