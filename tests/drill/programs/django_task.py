"""The job of `django_tasks_program.py`. Workers import it by its path, which a program's main module lacks."""

from importlib import import_module
from importlib.util import find_spec

from tests.drill.journal import report


@import_module("django.tasks" if find_spec("django.tasks") else "django_tasks").task
def send(name: str) -> None:
    report(name)
