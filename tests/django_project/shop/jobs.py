"""Each way in which a local sink's functions reach the database. All note the session that they got."""

import asyncio

from asgiref.sync import sync_to_async
from django.db import connection, transaction

from relay.jobs import job
from shop.tasks import note


def query(way):
    with connection.cursor() as cursor:
        cursor.execute("select pg_backend_pid()")
        note(way=way, session=cursor.fetchone()[0], in_transaction=connection.in_atomic_block)


@job(kind="plain")
def plain():
    with transaction.atomic():
        connection.cursor().execute("select")
    query("plain")


@job(kind="awaiting")
async def awaiting():
    await sync_to_async(query)("awaiting")


@job(kind="in_thread")
async def in_thread():
    await asyncio.to_thread(query, "in_thread")


@job(kind="failing")
def failing():
    raise KeyError


@job(kind="leaking")
def leaking():
    transaction.atomic().__enter__()


@job(kind="leaking_async")
async def leaking_async():
    await sync_to_async(transaction.atomic().__enter__)()


@job(kind="streaming")
async def streaming():
    """Reads from a cursor of the server before and after other jobs."""
    cursor = await sync_to_async(_open_cursor)()
    await sync_to_async(cursor.execute)("select 1")
    await sync_to_async(query)("streaming")
    await _others_have_ended.wait()
    await sync_to_async(cursor.fetchone)()
    await sync_to_async(query)("streamed")


def _open_cursor():
    return connection.chunked_cursor()


@job(kind="endless", timeout="2s")
async def endless():
    await sync_to_async(lambda: connection.cursor().execute("select pg_sleep(3600)"))()


@job(kind="lasting")
async def lasting():
    await sync_to_async(query)("lasting")
    await _others_have_ended.wait()


@job(kind="last")
async def last():
    _others_have_ended.set()


_others_have_ended = asyncio.Event()


def handler(message):
    query("handler")


def on_error(error, message):
    query("hook")


async def on_dead(error, message):
    await sync_to_async(query)("async hook")
