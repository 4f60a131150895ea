"""The quick start of docs/writing/celery.md, followed as it stands."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.servers.base import free_port, run_server, wait_until
from tests.servers.redis import run_redis

PAGE = (Path(__file__).parents[2] / "docs/writing/celery.md").read_text()
QUICK_START = PAGE.partition("\n## Quick start\n")[2].partition("\n## ")[0]
FILES = dict(re.findall(r"^```(?:python|toml)\n# (\S+)\n(.*?)^```$", QUICK_START, re.MULTILINE | re.DOTALL))
_INSTALL, MIGRATE, APPLY, RELAY, WORKER, UNPAID, PAID = re.findall(r"^\$ (.*)$", QUICK_START, re.MULTILINE)


@pytest.mark.long
@pytest.mark.timeout(300)
def test_quick_start(database_url, tmp_path):
    database, port = conninfo_to_dict(database_url), free_port()
    env = {f"PG{name.upper()}": database[name] for name in ("host", "port", "user", "password") if name in database}
    env |= {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}", "PYTHONUNBUFFERED": "1"}
    for name, text in FILES.items():
        (tmp_path / name).write_text(text.replace("///shop", f"///{database['dbname']}").replace("6379", str(port)))

    def run(*commands):
        subprocess.run(" && ".join(commands), shell=True, cwd=tmp_path, env=os.environ | env, check=True)

    def start(command):
        return run_server(["sh", "-c", f"exec {command}"], ready=lambda: True, env=env, cwd=tmp_path, stop_signal=9)

    run(MIGRATE, APPLY)
    with run_redis(port=port), start(RELAY), start(f"{WORKER} --concurrency=1 --without-mingle") as worker:
        run(UNPAID, PAID)
        # One worker process takes tasks in order, so the task of the first order would come first.
        wait_until(lambda: "Receipt for paid@" in worker.tail(10_000), timeout=90)
        assert re.findall(r"Receipt for (\w+)@", worker.tail(10_000)) == ["paid"]
    with psycopg.connect(database_url) as conn:
        assert conn.execute("select email from orders").fetchall() == [("paid@example.com",)]
