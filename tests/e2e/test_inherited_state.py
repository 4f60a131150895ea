"""A job leaves an event loop or a tenant behind. Later jobs run as if it had not."""

import os

import pytest

from tests.harness.django_site import database_settings
from tests.harness.job_sinks import configure
from tests.servers.pythons import python_with

LOOP_JOBS = """
import asyncio, threading
from relay.jobs import job

@job
def marks_a_loop_as_running():
    asyncio._set_running_loop(asyncio.new_event_loop())

@job
def closes_the_loop():
    asyncio.get_event_loop().close()

@job
def runs_the_loop_elsewhere():
    loop = asyncio.get_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result()

@job
def starts_playwright():
    global playwright
    from playwright.sync_api import sync_playwright
    playwright = sync_playwright().start()

@job
def uses_playwright():
    playwright.request.new_context().dispose()

@job
async def awaits():
    await asyncio.to_thread(int)
"""
TENANT_JOBS = """
import asyncio, django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from relay.jobs import job

settings.configure(
    DATABASES={"default": %r}, INSTALLED_APPS=["django.contrib.contenttypes"], TENANT_LIMIT_SET_CALLS=True
)
django.setup()

def visit(tenant):
    if tenant:
        connection.set_schema(tenant)
    with connection.cursor() as cursor:
        cursor.execute("insert into visits values (%%s)", [tenant])

def activate_b():
    connection.set_schema("b")

@job
def synchronous(tenant):
    visit(tenant)

@job
async def in_orm_thread(tenant):
    await sync_to_async(visit)(tenant)

@job
async def in_thread(tenant):
    await asyncio.to_thread(visit, tenant)

everyone = asyncio.Barrier(8)

@job
async def overlapping(tenant):
    await sync_to_async(lambda: connection.set_schema(tenant))()
    await everyone.wait()
    await sync_to_async(lambda: connection.cursor().execute("insert into visits values (%%s)", [tenant]))()
"""
MULTITENANT_JOBS = """
import django.db
from django.conf import settings
from relay.jobs import job

settings.configure()
from django_multitenant.utils import get_current_tenant, set_current_tenant

@job
def visit():
    assert get_current_tenant() is None
    set_current_tenant("a")
"""


def add_packages(outbox, *packages):
    (folder,) = python_with(None, *packages).parents[1].glob("lib/*/site-packages")
    outbox.environment["PYTHONPATH"] += f"{os.pathsep}{folder}"


def run_in_turn(outbox, source, jobs, packages=(), **settings):
    """Run these pairs of a kind and a payload one after another. Each must succeed at its first attempt."""
    (outbox.folder / "own_jobs.py").write_text(source)
    configure(outbox, jobs=["own_jobs"], concurrency=1, max_attempts=1, **settings)
    if packages:
        add_packages(outbox, *packages)
    with outbox.relay():
        for kind, payload in jobs:
            outbox.insert(kind=kind, payload=payload)
            outbox.wait_until_empty(90)
    assert outbox.sql("select * from relay.dead") == []


def test_an_async_job_runs_whatever_an_earlier_job_did_to_the_loop(outbox):
    earlier = ["closes_the_loop", "runs_the_loop_elsewhere", "marks_a_loop_as_running"]
    run_in_turn(outbox, LOOP_JOBS, [(kind, "{}") for one in earlier for kind in (one, "awaits")], executor="process")


@pytest.mark.long
def test_async_jobs_alternate_with_playwrights_synchronous_api(outbox):
    kinds = ["starts_playwright", "awaits", "uses_playwright", "awaits"]
    run_in_turn(outbox, LOOP_JOBS, [(kind, "{}") for kind in kinds], ["playwright"], executor="process")


@pytest.mark.long
@pytest.mark.parametrize(
    ("settings", "default_schema"),
    [
        ({}, "public"),
        ({"executor": "process"}, "public"),
        ({"executor": "process", "on_start": "own_jobs:activate_b"}, "b"),
    ],
)
def test_a_job_does_not_inherit_a_tenant(outbox, settings, default_schema):
    for schema in ("public", "a", "b"):
        outbox.sql(f"create schema if not exists {schema}")
        outbox.sql(f"create table {schema}.visits (tenant text)")
    database = database_settings(outbox.url) | {"ENGINE": "django_tenants.postgresql_backend", "CONN_MAX_AGE": None}
    kinds = ["synchronous"] if "on_start" in settings else ["synchronous", "in_orm_thread", "in_thread"]
    jobs = [(kind, f'{{"tenant": "{tenant}"}}') for kind in kinds for tenant in ["a", *[""] * 10]]
    run_in_turn(outbox, TENANT_JOBS % database, jobs, ["django-tenants"], **settings)
    assert outbox.sql("select tenant from a.visits") == [("a",)] * len(kinds)
    assert outbox.sql(f"select tenant from {default_schema}.visits") == [("",)] * 10 * len(kinds)


@pytest.mark.long
def test_async_jobs_that_overlap_keep_their_tenants(outbox):
    tenants = [f"t{number}" for number in range(8)]
    database = database_settings(outbox.url) | {"ENGINE": "django_tenants.postgresql_backend"}
    (outbox.folder / "own_jobs.py").write_text(TENANT_JOBS % database)
    configure(outbox, jobs=["own_jobs"], concurrency=8)
    add_packages(outbox, "django-tenants")
    for tenant in tenants:
        outbox.sql(f"create schema {tenant} create table visits (tenant text)")
        outbox.insert(kind="overlapping", payload=f'"{tenant}"')
    with outbox.relay():
        outbox.wait_until_empty(90)
    assert [outbox.sql(f"select tenant from {tenant}.visits") for tenant in tenants] == [[(one,)] for one in tenants]


@pytest.mark.long
def test_a_job_does_not_inherit_the_tenant_of_django_multitenant(outbox):
    run_in_turn(outbox, MULTITENANT_JOBS, [("visit", "{}")] * 3, ["django-multitenant"])
