"""Calls django-tasks-db for its contract suite. Each line of input is `[database, function, *arguments]` in JSON."""

import json
import sys
from datetime import timedelta

import django
from django.core.management import call_command
from django.db import connection, transaction
from django.utils import timezone
from django.utils.module_loading import import_string


def add(count, kind, queue, attempts, due_in):
    run_after = None if due_in is None else timezone.now() + timedelta(seconds=due_in)
    task = import_string(kind).using(queue_name=queue, run_after=run_after)
    with transaction.atomic():
        ids = [task.enqueue(1.5, to="ü").id for _ in range(count)]
        if attempts:  # The library never retries: somebody has set these back to READY.
            tasks().filter(id__in=ids).update(worker_ids=["earlier"] * attempts)
    return ids


@transaction.atomic
def claim():
    if found := tasks().ready().get_locked():
        found.claim("worker")
    return found and str(found.id)


def complete(task_id):
    tasks().get(id=task_id).set_successful(None)
    connection.cursor().execute("select pg_stat_force_next_flush()")  # An idle session would report after 10 seconds.


def prune():
    call_command("prune_db_task_results", min_age_days=0, verbosity=0)


def migrate():
    call_command("migrate", verbosity=0)
    connection.cursor().execute("drop table django_migrations")  # The suite expects only the library's tables.
    connection.close()


def tasks():
    return import_string("django_tasks_db.models.DBTaskResult").objects


if __name__ == "__main__":
    django.setup()
    for database, function, *arguments in map(json.loads, sys.stdin):
        if connection.settings_dict["NAME"] != database:
            connection.close()
            connection.settings_dict["NAME"] = database
        print(json.dumps(globals()[function](*arguments)), flush=True)
