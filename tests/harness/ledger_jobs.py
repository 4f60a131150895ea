"""Jobs that write to a ledger in transactions, and are stopped on the way. Each entry has its job's id."""

import asyncio
import os
import random
import shutil
import subprocess
import time
from contextlib import closing, suppress

import django
import psycopg
import psycopg2
import sqlalchemy
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from django.db.transaction import atomic
from sqlalchemy.orm import scoped_session, sessionmaker

from relay.jobs import current_message, job
from tests.harness.local_handlers import note

URL = os.environ["TEST_LEDGER_URL"]
PARTS = psycopg.conninfo.conninfo_to_dict(URL)
DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": PARTS.pop("dbname"), "OPTIONS": PARTS}
settings.configure(DATABASES={"default": DATABASE}, LOGGING_CONFIG=None)
django.setup()

Session = sessionmaker(sqlalchemy.create_engine(sqlalchemy.make_url(URL).set(drivername="postgresql+psycopg2")))
session = scoped_session(Session)
SLOW_S = 2.5
"""Longer than the tests' timeout."""


def entry(cents):
    return f"insert into entries values ({current_message().id}, {cents})"


def execute(text):
    with connection.cursor() as cursor:
        cursor.execute(text)


def in_session(text, chosen=session):
    chosen.execute(sqlalchemy.text(text))


# A call that outlasts the timeout, and that the relay cannot end.


@job
def slow_in_atomic():
    with atomic():
        execute(entry(1))
        time.sleep(SLOW_S)


@job
def slow_and_a_last_call():
    slow_in_atomic()
    note(current_message(), "logged")


@atomic
def _decorated():
    execute(entry(1))
    time.sleep(SLOW_S)


@job
def slow_under_a_decorator():
    _decorated()
    note(current_message(), "logged")


@job
def slow_in_a_session():
    with Session.begin() as own:
        in_session(entry(1), own)
        time.sleep(SLOW_S)


@job
def slow_after_its_commit():
    with atomic():
        execute(entry(1))
    time.sleep(SLOW_S)


@job
async def slow_in_a_helper():
    await sync_to_async(slow_in_atomic)()


# A program or a query that the relay ends, and whose failure the job ignores.


def _reads_to_the_end():
    with subprocess.Popen(["sleep", "600"], stdout=subprocess.PIPE) as program:
        for _ in program.stdout:
            pass


@job
def program(way="run"):
    wait = {
        "run": lambda: subprocess.run(["sleep", "600"], check=False),
        "exits with 0": lambda: subprocess.check_call(["sh", "-c", "trap 'exit 0' TERM; sleep 600 & wait"]),
        "system": lambda: os.system("sleep 600"),
        "read": _reads_to_the_end,
    }[way]
    with atomic():
        execute(entry(1))
        wait()


@job
async def program_in_a_helper():
    await asyncio.to_thread(program)


@job
def output(way="lines"):
    """Enter a program's output, and commit without waiting for the program."""
    options = {"text": True} if way == "lines" else {"bufsize": 0 if way == "unbuffered" else -1}
    pipe = subprocess.Popen(["sh", "-c", "echo 1; exec sleep 600"], stdout=subprocess.PIPE, **options).stdout
    with atomic():
        if way == "copy":
            with connection.cursor() as cursor, cursor.copy("copy entries (cents) from stdin") as copy:
                shutil.copyfileobj(pipe, copy)
        elif way == "all":
            execute(entry(1))
            pipe.read()
        else:
            for line in pipe:
                execute(entry(int(line)))


@job
async def output_in_a_helper():
    await asyncio.to_thread(output)


@job
def suppressed_query():
    with atomic():
        execute(entry(1))
        with suppress(Exception):
            execute("select pg_sleep(600)")


@job
def swallowed_query():
    with closing(psycopg2.connect(URL)) as own, own.cursor() as cursor:
        try:  # noqa: SIM105
            cursor.execute("select pg_sleep(600)")
        except:  # noqa: E722
            pass


# Transfers, whose two entries add up to nothing.


def pause(seconds):
    """Pass the time in one of the ways that a stop treats differently."""
    way = random.choice(["call", "loop", "query", "program"])
    if way == "call":
        time.sleep(seconds)
    elif way == "query":
        execute(f"select pg_sleep({seconds})")
    elif way == "program":
        subprocess.run(["sleep", f"{seconds:.3f}"], check=False)
    else:
        for _ in range(int(seconds * 100)):
            time.sleep(0.01)


@job
def with_scoped_session(before, after):
    try:
        in_session(entry(-5))
        pause(before)
        in_session(entry(5))
        pause(after)
        session.commit()
    except Exception:
        session.rollback()
        raise


@job
def with_session(before, after):
    with Session.begin() as own:
        in_session(entry(-5), own)
        pause(before)
        in_session(entry(5), own)
        pause(after)


@job
def with_atomic(before, after):
    with atomic():
        execute(entry(-5))
        pause(before)
        execute(entry(5))
        pause(after)


@job(timeout="1s")
def half_a_transfer():
    try:
        in_session(entry(-5))
        in_session("select pg_advisory_xact_lock(1)")
        while True:
            time.sleep(0.01)
    except Exception:
        session.rollback()
        raise


@job
def whole_transfer():
    for text in ("select pg_advisory_xact_lock(1)", entry(-5), entry(5)):
        in_session(text)
    session.commit()


def on_error(error, message):
    session.commit()
    note(message, "on_error")
