"""A sample project for the tests of the Django app. `tests/harness/django_site.py` runs it."""

import multiprocessing
import os
import sys

import django
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "project.settings")
    if "--parallel" in sys.argv and django.VERSION < (6,):
        # This runner does not support forkserver, which is Python's default.
        multiprocessing.set_start_method("fork")
    execute_from_command_line(sys.argv)
