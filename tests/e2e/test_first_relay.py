"""The set-up of monitoring and of the dashboard, run by a shell as their pages give it, with the tests' addresses."""

from __future__ import annotations

import os
import re
import shlex
import sys
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest
import redis

from tests.harness.dashboard import Client, words
from tests.harness.redis_sinks import entries
from tests.servers import prometheus
from tests.servers.base import free_port, run_server, wait_until
from tests.servers.postgres import DEFAULT_VERSION, find_programs

pytestmark = pytest.mark.timeout(600)

PAGES = Path(__file__).parents[2] / "docs" / "operations"
PASSWORD = "a-password-for-this-test"
SINK = """
[sinks.events]
type = "redis-stream"
url = "${REDIS_URL}"
stream = "{kind}"

[[routes]]
kind = "*"
sink = "events"
"""


def blocks(text: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", re.sub(r"(?m)^\$ ", "", text), re.MULTILINE | re.DOTALL)


def test_from_an_empty_machine_to_an_alert(
    database_url: str, redis_url: str, redis_client: redis.Redis, tmp_path: Path
) -> None:
    server, ports = urlsplit(database_url), {port: free_port() for port in ("8080", "8090", "9091")}
    monitoring = re.sub(r"[\w.-]+:8080", f"127.0.0.1:{ports['8080']}", (PAGES / "monitoring.md").read_text())
    dashboard = (PAGES / "dashboard.md").read_text().replace("'…'", f"'{PASSWORD}'")
    dashboard = dashboard.replace("@db/app", f"@{server.netloc.rpartition('@')[2]}{server.path}")
    (tmp_path / "relay.toml").write_text(SINK + blocks(monitoring, "toml")[0] + blocks(dashboard, "toml")[0])
    (tmp_path / "roles.sql").write_text(blocks(dashboard, "sql")[0])
    scraping = blocks(monitoring, "yaml")[0].replace("15s", "1s")
    (tmp_path / "prometheus.yml").write_text("global: { evaluation_interval: 1s }\n" + scraping)
    export_rules, cause_alert, *_ = blocks(monitoring, "console")
    script = f"""
        relay migrate
        relay apply
        psql "$RELAY_DATABASE_URL" -v ON_ERROR_STOP=1 -f roles.sql
        relay run &
        {export_rules}
        {shlex.join(prometheus.program("prometheus"))} --config.file=prometheus.yml --storage.tsdb.path=data \
            --web.listen-address=127.0.0.1:{ports["9091"]} &
        relay publish order.created '[42]'
        {cause_alert}
        touch written
        wait
    """
    path = os.pathsep.join([str(Path(sys.executable).parent), str(find_programs(DEFAULT_VERSION)), os.environ["PATH"]])
    env = dict.fromkeys(re.findall(r"\$\{(\w+_PASSWORD)\}", dashboard), PASSWORD) | {
        "PATH": path,
        "REDIS_URL": redis_url,
        "RELAY_DATABASE_URL": database_url,
        "RELAY_DASHBOARD_ADDRESS": f"127.0.0.1:{ports['8090']}",
        "RELAY_DASHBOARD_WITH_RUN": "true",
        "RELAY_DASHBOARD_TIMEOUT": "60s",
    }
    written = tmp_path / "written"
    try:
        with run_server(["bash", "-ec", script], ready=written.exists, timeout=200, env=env, cwd=tmp_path):
            wait_until(lambda: entries(redis_client, "order.created"), timeout=100, interval=0.2)
            me = Client(f"http://localhost:{ports['8090']}")
            assert me.post("/login", name="olga", password=PASSWORD).status_code == 303
            wait_until(lambda: "events served" in words(me.page("/")), timeout=100, interval=0.5)
            wait_until(lambda: "sink that is not configured" in words(me.page("/")), timeout=100, interval=0.5)
            assert "messages?sink=%28unknown" not in me.page("/")
            assert "pg_read_all_stats" not in me.page("/database")
            alerts = prometheus.Prometheus(ports["9091"])
            wait_until(lambda: "RelayMessagesWithoutSink" in str(alerts.alerts("pending")), timeout=100, interval=0.5)
            assert "Cancel all that match" in me.page("/messages?sink=mistyped")
            assert "1 done" in me.act("cancel", sink="mistyped", state="due")
    finally:
        with psycopg.connect(database_url, autocommit=True) as conn:
            conn.execute("drop role if exists dashboard_viewer, dashboard_operator")
