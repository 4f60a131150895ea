"""django-tasks-db with its own commands, and a Celery worker for the same task."""

from __future__ import annotations

import json
import os
import sys
import time
from datetime import UTC, datetime

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

from tests.drill.journal import TICK
from tests.harness.django_site import database_settings


def main(command: str) -> None:
    if command == "consume":
        import celery
    settings.configure(
        USE_TZ=True,
        DATABASES={"default": database_settings(os.environ["DATABASE_URL"])},
        INSTALLED_APPS=["django_tasks_db", *(["relay.django"] if command == "consume" else [])],
        TASKS={"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}},
    )
    django.setup()
    from django_tasks_db.models import DBTaskResult

    if command == "consume":
        quiet = ["--without-mingle", "--without-gossip", "--without-heartbeat"]
        celery.Celery(broker=os.environ["REDIS_URL"]).worker_main(["worker", "--pool=solo", *quiet])
        return
    from tests.drill.programs.django_task import send

    if command == "add":
        call_command("migrate", verbosity=0)
        with transaction.atomic():
            for job in json.load(sys.stdin):
                send.using(run_after=job["at"] and datetime.fromtimestamp(job["at"], UTC)).enqueue(job["name"])
    elif command == "work":
        call_command("db_worker", "--interval=0.1", "--no-startup-delay")
    elif command == "schedule":  # The library has no scheduler: projects use cron.
        while True:
            send.enqueue(TICK)
            for _ in range(5):
                call_command("prune_db_task_results", min_age_days=0, verbosity=0)
                time.sleep(0.2)
    else:
        print(DBTaskResult.objects.exclude(status="SUCCESSFUL").count())


if __name__ == "__main__":
    main(sys.argv[2])
