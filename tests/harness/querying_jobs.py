"""Jobs that wait for PostgreSQL, through each driver. A query's text names its job."""

import asyncio
import os
import threading
import time
from contextlib import closing, suppress

import asyncpg
import django
import psycopg
import psycopg2
import psycopg2.extras
import sqlalchemy
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection as django_connection
from django.db import transaction
from sqlalchemy.ext.asyncio import create_async_engine

from relay.jobs import Reject, current_message, job
from tests.harness.local_handlers import note

URL = os.environ["TEST_QUERIES_URL"]
PARTS = psycopg.conninfo.conninfo_to_dict(URL)
KEPT = []
"""Connections that stay open, as in a pool."""
SHARED = {}

DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": PARTS.pop("dbname"), "OPTIONS": PARTS}
settings.configure(DATABASES={"default": DATABASE}, LOGGING_CONFIG=None)
django.setup()


def slow(seconds=600):
    return f"select pg_sleep({seconds}) -- job {current_message().kind}"


def say(what):
    note(current_message(), what)


def kept(connection):
    KEPT.append(connection)
    return connection


def with_driver(driver):
    return sqlalchemy.make_url(URL).set(drivername=f"postgresql+{driver}")


@job(kind="psycopg")
def with_psycopg():
    connection = kept(psycopg.connect(URL, autocommit=True))
    try:
        connection.execute(slow())
    except psycopg.Error:
        say("caught")
        raise Reject("the query has failed") from None
    finally:
        connection.execute("select pg_sleep(0.4)")
        say("cleaned up")


@job(kind="psycopg2")
def with_psycopg2():
    connection = kept(psycopg2.connect(URL))
    with connection, connection.cursor() as cursor:
        cursor.execute(slow())


@job(kind="psycopg2 in one line")
def with_a_chain():
    connection = kept(psycopg2.connect(URL))
    connection.cursor().execute(slow())


@job(kind="psycopg2 with dicts")
def with_dicts():
    kept(psycopg2.connect(URL, cursor_factory=psycopg2.extras.RealDictCursor)).cursor().execute(slow())


@job(kind="django")
@transaction.atomic
def with_django():
    with django_connection.cursor() as cursor:
        cursor.execute(slow())


def _with_sqlalchemy(driver):
    with kept(sqlalchemy.create_engine(with_driver(driver))).begin() as connection:
        connection.exec_driver_sql(slow())


@job(kind="sqlalchemy")
def with_sqlalchemy():
    _with_sqlalchemy("psycopg")


@job(kind="sqlalchemy with psycopg2")
def with_sqlalchemy_and_psycopg2():
    _with_sqlalchemy("psycopg2")


@job(kind="async psycopg")
async def with_async_psycopg():
    await kept(await psycopg.AsyncConnection.connect(URL)).execute(slow())


@job(kind="asyncpg")
async def with_asyncpg():
    await kept(await asyncpg.connect(URL)).execute(slow())


@job(kind="async sqlalchemy")
async def with_async_sqlalchemy():
    async with kept(create_async_engine(with_driver("asyncpg"))).begin() as connection:
        await connection.exec_driver_sql(slow())


@job(kind="async django")
async def with_async_django():
    await sync_to_async(with_django)()


@job(kind="to_thread")
async def in_a_thread():
    await asyncio.to_thread(with_psycopg2)


@job(kind="blocking")
async def blocking_the_loop():
    kept(psycopg.connect(URL)).execute(slow())


@job(kind="in cleanup")
def in_cleanup():
    try:
        while True:
            time.sleep(0.01)
    finally:
        kept(psycopg.connect(URL)).execute(slow())


@job(kind="stubborn")
def stubborn():
    connection = kept(psycopg.connect(URL, autocommit=True))
    while True:
        with suppress(BaseException):
            connection.execute(slow())


def _shared(driver):
    with SHARED.setdefault("lock", threading.Lock()):
        if driver not in SHARED:
            SHARED[driver] = {"psycopg": psycopg, "psycopg2": psycopg2}[driver].connect(URL)
    return SHARED[driver]


@job(kind="owner", timeout="10m")
def owner(driver):
    with closing(_shared(driver).cursor()) as cursor:
        cursor.execute("select pg_advisory_xact_lock_shared(1) -- job owner")
    say("done")


@job(kind="neighbour")
def neighbour(driver):
    with closing(_shared(driver).cursor()) as cursor:
        cursor.execute("select 1")
