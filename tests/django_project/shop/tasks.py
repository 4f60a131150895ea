"""Tasks that append a line of JSON to the file that the variable NOTES names."""

import json
import os
from importlib import import_module

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task


def note(**facts):
    with open(os.environ["NOTES"], "a") as notes:
        print(json.dumps(facts), file=notes)


@task(takes_context=True)
def describe(context, /, *args, **kwargs):
    result = context.task_result
    options = [result.task.queue_name, result.task.priority, result.task.run_after and result.task.run_after.year]
    note(id=result.id, args=args, kwargs=kwargs, options=options, attempt=context.attempt, status=result.status)


@task
async def wait(name):
    note(awaited=name)


@task
def fail():
    raise KeyError("on purpose")


@task
async def fail_later():
    raise KeyError("on purpose")


def note_failure(task_result, **_):
    if task_result.errors:
        note(failed=task_result.task.name, error=task_result.errors[0].exception_class_path)


# The backend chooses the class, and so the signals. That of django-tasks-db 0.12 takes the backport's on Django 6 too.
signals = import_module(type(fail).__module__.removesuffix("base") + "signals")
signals.task_finished.connect(note_failure)
