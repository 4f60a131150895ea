"""django-tasks-db: its own migrations, backend, models and clean-up, in a process of their own."""

import json
import os
import subprocess
import sys
import threading

import pytest

from tests.harness.django_site import Site
from tests.servers.postgres import DEFAULT_VERSION, new_database

TABLE = "django_tasks_database_dbtaskresult"
SETTINGS = {
    "INSTALLED_APPS": ["django_tasks_db", "shop"],
    "TASKS": {"default": {"BACKEND": "django_tasks_db.DatabaseBackend", "QUEUES": []}},
}


def name_of(url):
    return url.rpartition("/")[2]


@pytest.fixture(scope="module")
def library_process(postgres_server, relay_template, tmp_path_factory):
    """A function that calls `shop/native.py` on a database, and the URL of a template with the library's table."""
    server, lock = postgres_server(DEFAULT_VERSION), threading.Lock()
    env = {**os.environ, **Site(server, tmp_path_factory.mktemp("site"), settings=SETTINGS).environment()}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with (
        new_database(server, relay_template(server)) as template,
        subprocess.Popen([sys.executable, "-m", "shop.native"], env=env, **pipes) as process,
    ):

        def call(*request):
            with lock:
                print(json.dumps(request), file=process.stdin, flush=True)
                return json.loads(process.stdout.readline())

        call(name_of(template), "migrate")
        yield call, template
