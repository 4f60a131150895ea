"""The quick start of docs/writing/django.md, followed as it stands, from `django-admin startproject` to its tests."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.harness.django_site import DJANGO_6_PYTHON
from tests.harness.installations import ROOT, UV, Installation, make_repository
from tests.servers.base import free_port, run_server, wait_until
from tests.servers.pythons import find_python
from tests.servers.redis import run_redis

PAGE = (ROOT / "docs/writing/django.md").read_text()
FILES = dict(re.findall(r"^```(?:python|toml)\n# (\S+)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL))
INSTALL, *CREATE, MAKE_MIGRATIONS, MIGRATE, APPLY, RELAY, WORKER, UNPAID, PAID = re.findall(r"^\$ (.*)$", PAGE, re.M)
SHORT_LEASE = {"RELAY_SINKS__TASKS__LEASE": "4s", "RELAY_SINKS__TASKS__SEND_TIMEOUT": "2s"}
"""Otherwise the test would wait half a minute whenever the relay is killed in the middle of a probe."""


@pytest.fixture(params=["installed", "from git, with the newest Django"])
def programs(request, tmp_path):
    """The folder with `python`, `django-admin` and `celery`."""
    if request.param == "installed":
        return Path(sys.executable).parent
    installation = Installation(tmp_path / "venv", find_python(DJANGO_6_PYTHON))
    installation.shell(f"{UV} {INSTALL}", cwd=tmp_path, REPO_URL=make_repository(tmp_path / "repository"))
    return installation.bin


@pytest.mark.long
@pytest.mark.timeout(300)
def test_quick_start(programs, database_url, tmp_path):
    (folder := tmp_path / "site").mkdir()
    database, port = conninfo_to_dict(database_url), free_port()
    env = {f"PG{name.upper()}": database[name] for name in ("host", "port", "user", "password") if name in database}
    env |= {"PATH": f"{programs}{os.pathsep}{os.environ['PATH']}", "PYTHONUNBUFFERED": "1", **SHORT_LEASE}

    def run(*commands):
        for command in commands:
            done = subprocess.run(
                command, shell=True, cwd=folder, env=os.environ | env, capture_output=True, text=True, check=False
            )
            assert done.returncode == 0, done.stdout + done.stderr
        return done.stderr

    def start(command):
        argv = ["sh", "-c", f"exec {command}"]
        return running.enter_context(run_server(argv, ready=lambda: True, env=env, cwd=folder, stop_signal=9))

    def receipts():
        return re.findall(r"Subject: Receipt for (\w+)@", worker.tail(10_000))

    def outbox():
        with psycopg.connect(database_url) as conn:
            return conn.execute("select kind from relay.outbox").fetchall()

    run(*CREATE)
    for name, text in FILES.items():
        with (folder / name).open("a" if name.endswith("settings.py") else "w") as file:
            file.write(text.replace('"NAME": "mysite"', f'"NAME": "{database["dbname"]}"').replace("6379", str(port)))
    run(MAKE_MIGRATIONS, MIGRATE, APPLY)
    with ExitStack() as running:
        with run_redis(port=port):
            relay, worker = start(RELAY), start(f"{WORKER} --concurrency=1 --without-mingle")
            run(UNPAID, PAID)
            wait_until(lambda: receipts() and not outbox(), timeout=90)
        run(PAID.replace("paid@", "outage@"))
        wait_until(lambda: "sink_unavailable" in relay.tail(1000), timeout=60)
        relay.kill()
        assert (outbox(), receipts()) == ([("shop.tasks.send_receipt",)], ["paid"])
        with run_redis(port=port):
            start(RELAY)
            assert "Ran 2 tests" in run("python manage.py test")
            wait_until(lambda: not outbox(), timeout=90)
            # One worker process takes tasks in order, so a second copy would come before this one.
            run(PAID.replace("paid@", "last@"))
            wait_until(lambda: "last" in receipts(), timeout=90)
        assert receipts() == ["paid", "outage", "last"]
        assert "DoesNotExist" not in worker.tail(10_000), "the task of the order that rolled back has run"
