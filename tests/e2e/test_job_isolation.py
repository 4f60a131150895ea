"""A Django job sees nothing of another job: not its database session, its context variables or its language."""

import json

import pytest

from tests.harness.django_site import database_settings
from tests.harness.job_sinks import configure
from tests.servers.base import wait_until

JOBS = """
import asyncio, contextvars, json, threading, django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from django.db.backends.signals import connection_created
from django.utils import timezone, translation
from relay.jobs import job

settings.configure(DATABASES={"default": %r}, TIME_ZONE="Asia/Tokyo", USE_TZ=False)
django.setup()
variable = contextvars.ContextVar("variable", default="")

def query(text, *values):
    with connection.cursor() as cursor:
        cursor.execute(text, values or None)
        return cursor.description and cursor.fetchone()

def set_up(**_):
    query("set lock_timeout = '7s'")

connection_created.connect(set_up)

def note(*values):
    with open("notes", "a") as file:
        file.write(json.dumps(values) + "\\n")

def look():
    session = query('''
        select pg_backend_pid(), current_user, current_setting('search_path'), current_setting('TimeZone'),
            current_setting('lock_timeout'), nullif(current_setting('shop.tenant', true), ''), to_regclass('scratch'),
            (select count(*) from pg_listening_channels()), (select count(*) from pg_cursors where name = 'kept'),
            (select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid())''')
    note(*session, variable.get(), translation.get_language(), timezone.get_current_timezone_name())

def litter(closes):
    query("reset role; create temp table scratch (); listen news; declare kept cursor with hold for select 1")
    query("select pg_advisory_lock(1); set shop.tenant = 'a'; set time zone 'Europe/Rome'; set lock_timeout = 1")
    query("set search_path = elsewhere; set role pg_signal_backend")
    variable.set("a")
    translation.activate("de")
    timezone.activate("Europe/Rome")
    if closes:
        connection.close()

def visit(closes):
    look()
    litter(closes)

@job
def plain(closes):
    visit(closes)

@job
async def awaiting(closes):
    await sync_to_async(visit)(closes)

@job
async def in_executor(closes):
    await asyncio.get_running_loop().run_in_executor(None, visit, closes)

@job
def with_own_loop(closes):
    asyncio.run(sync_to_async(visit)(closes))

tasks, threads = asyncio.Barrier(8), threading.Barrier(8)

async def read_back(tenant, wait_for_all):
    await sync_to_async(query)("select set_config('search_path', %%s, false)", tenant)
    await wait_for_all()
    note(tenant, *await sync_to_async(query)("show search_path"))

@job
async def overlapping(tenant):
    await read_back(tenant, tasks.wait)

@job
def overlapping_with_own_loop(tenant):
    asyncio.run(read_back(tenant, lambda: asyncio.to_thread(threads.wait)))

leftovers = []

@job
async def leaving_a_task():
    async def later():
        await asyncio.wait([job_task])
        await sync_to_async(look)()

    job_task = asyncio.current_task()
    await sync_to_async(litter)(False)
    leftovers.append(asyncio.create_task(later()))
"""
SESSIONS = "select from pg_stat_activity where datname = current_database() and application_name = 'shop'"
AS_NEW = ['"$user", public', "Asia/Tokyo", "7s", None, None, 0, 0, 0, "", "en-us", "Asia/Tokyo"]
POOL = {"min_size": 1, "max_size": 1, "timeout": 20}


def prepare(outbox, max_age=0, pool=None, **keys):
    # Django 5.2 cannot open a pool that has `assume_role`.
    options = {"application_name": "shop"} | ({"pool": pool} if pool else {"assume_role": "pg_monitor"})
    database = database_settings(outbox.url) | {"CONN_MAX_AGE": max_age, "OPTIONS": options}
    (outbox.folder / "own_jobs.py").write_text(JOBS % database)
    configure(outbox, jobs=["own_jobs"], max_attempts=1, **keys)


def notes(outbox):
    file = outbox.folder / "notes"
    return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


def test_async_jobs_that_overlap_have_their_own_sessions(outbox):
    prepare(outbox, concurrency=8)
    tenants = [f"t{number}" for number in range(8)]
    with outbox.relay():
        for kind in ("overlapping", "overlapping_with_own_loop"):
            for tenant in tenants:
                outbox.insert(kind=kind, payload=json.dumps(tenant))
            outbox.wait_until_empty(90)
        wait_until(lambda: not outbox.sql(SESSIONS), what="the end of the jobs' sessions")
    assert sorted(notes(outbox)) == sorted([tenant, tenant] for tenant in tenants * 2)


@pytest.mark.parametrize(
    ("max_age", "pool", "executor"),
    [
        pytest.param(None, None, "thread", id="kept"),
        pytest.param(0, POOL, "thread", id="pool"),
        pytest.param(None, None, "process", id="kept, child", marks=pytest.mark.long),
        pytest.param(0, POOL, "process", id="pool, child", marks=pytest.mark.long),
    ],
)
def test_a_job_finds_the_connection_of_an_earlier_job_as_new(outbox, max_age, pool, executor):
    prepare(outbox, max_age, pool, concurrency=1, executor=executor)
    kinds = ("plain", "awaiting", "in_executor", "with_own_loop")
    for kind in kinds:
        for closes in (False, bool(pool), False):
            outbox.insert(kind=kind, payload=json.dumps(closes))
    with outbox.relay():
        outbox.wait_until_empty(90)
    role = outbox.sql("select current_user")[0][0] if pool else "pg_monitor"
    assert [note[1:] for note in notes(outbox)] == [[role, *AS_NEW]] * 3 * len(kinds)
    assert len({note[0] for note in notes(outbox)}) < 2 * len(kinds), "connections are reused"


def test_a_task_that_outlives_its_job_keeps_no_connection_of_the_pool(outbox):
    prepare(outbox, pool=POOL, concurrency=1)
    outbox.insert(3, kind="leaving_a_task")
    with outbox.relay():
        wait_until(lambda: len(notes(outbox)) == 3, timeout=90)
    assert [note[2] for note in notes(outbox)] == ['"$user", public'] * 3
