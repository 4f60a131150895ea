"""The example for Django and Celery, run as its README says."""

import os
import re
from contextlib import ExitStack

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.harness.examples import Example
from tests.harness.installations import UV, Installation, make_repository
from tests.servers.base import free_port, wait_until
from tests.servers.redis import run_redis

SHORT_LEASE = {"RELAY_SINKS__TASKS__LEASE": "4s", "RELAY_SINKS__TASKS__SEND_TIMEOUT": "2s"}
"""Otherwise the test would wait half a minute whenever the relay is killed in the middle of a probe."""


@pytest.mark.timeout(300)
@pytest.mark.parametrize("source", ["installed", "from git, with the newest Django"])
@pytest.mark.long
def test_quick_start(source, database_url, tmp_path):
    database, port, checkout = conninfo_to_dict(database_url), free_port(), tmp_path / "checkout"
    env = {f"PG{name.upper()}": database[name] for name in ("host", "port", "user", "password") if name in database}
    if source != "installed":
        make_repository(checkout)
    addresses = {"shop_django": database["dbname"], "localhost:6379": f"localhost:{port}"}
    example = Example("django-celery", checkout, addresses, **env, **SHORT_LEASE)
    if source != "installed":
        installation = Installation(tmp_path / "venv")
        (install,) = re.findall(r"^pip install .*", example.readme, re.MULTILINE)
        installation.shell(f"{UV} {install}", cwd=example.folder)
        example.env["PATH"] = f"{installation.bin}{os.pathsep}{os.environ['PATH']}"
    migrate, apply, deliver, work, unpaid, paid, test = example.commands

    def start(command):
        return running.enter_context(example.start(command))

    def receipts():
        return re.findall(r"Subject: Receipt for (\w+)@", worker.tail(10_000))

    def outbox():
        with psycopg.connect(database_url) as conn:
            return conn.execute("select kind from relay.outbox").fetchall()

    example.run(migrate, apply, "python manage.py makemigrations --check")
    with ExitStack() as running:
        with run_redis(port=port):
            relay, worker = start(deliver), start(f"{work} --concurrency=1 --without-mingle")
            example.run(unpaid, paid)
            wait_until(lambda: receipts() and not outbox(), timeout=90)
        example.run(paid.replace("paid@", "outage@"))
        wait_until(lambda: "sink_unavailable" in relay.tail(1000), timeout=60)
        relay.kill()
        assert (outbox(), receipts()) == ([("shop.tasks.send_receipt",)], ["paid"])
        with run_redis(port=port):
            start(deliver)
            assert "Ran 2 tests" in example.run(test)
            wait_until(lambda: not outbox(), timeout=90)
            # One worker process takes tasks in order, so a second copy would come before this one.
            example.run(paid.replace("paid@", "last@"))
            wait_until(lambda: "last" in receipts(), timeout=90)
        assert receipts() == ["paid", "outage", "last"]
        assert "DoesNotExist" not in worker.tail(10_000), "the task of the order that rolled back has run"
