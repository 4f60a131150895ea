"""An application with Django-Q2 and its ORM broker. tests/drill/other_queues.py explains the commands."""

import multiprocessing
import os
import sys
import time
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from psycopg.conninfo import conninfo_to_dict


def send_receipt(name):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{name} {time.time()}\n")


def main(command, _delay_s="0", *names):
    given = conninfo_to_dict(os.environ["DATABASE_URL"])
    place = {key.upper(): given.get(key, "") for key in ("host", "port", "user", "password")}
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": given["dbname"], "CONN_MAX_AGE": None, **place}
    cluster = {"orm": "default", "workers": 2, "timeout": 60, "retry": 600, "bulk": 20, "poll": 0.01, "save_limit": -1}
    settings.configure(
        DATABASES={"default": database}, INSTALLED_APPS=["django_q"], SECRET_KEY="x", USE_TZ=True, Q_CLUSTER=cluster
    )
    multiprocessing.set_start_method("fork")  # Only a fork has these settings.
    django.setup()
    from django_q.tasks import async_task

    if command == "create":
        call_command("migrate")
    for name in names:
        async_task("__main__.send_receipt", name)
    if command == "work":
        call_command("qcluster")


main(*sys.argv[1:])
