"""`relay dashboard` as a process."""

from __future__ import annotations

import json
import signal
import socket
from pathlib import Path

from tests.harness.command import Command
from tests.harness.dashboard import PASSWORD, USERS, Client
from tests.servers.base import free_port, port_open, wait_until


def test_it_starts_without_a_database_logs_no_password_and_stops(tmp_path: Path) -> None:
    relay, port = Command(f"postgresql://relay:hush@127.0.0.1:{free_port()}/app", tmp_path), free_port()
    relay.configure(f'[dashboard]\naddress = "127.0.0.1:{port}"\n{USERS}')
    with socket.create_server(("127.0.0.1", port)):
        taken = relay.run("dashboard")
    assert (taken.returncode, "dashboard.address: cannot listen" in taken.stderr) == (2, True)
    with relay.start("dashboard") as process:
        try:
            wait_until(lambda: port_open(port), timeout=100)
            client = Client(f"http://127.0.0.1:{port}")
            client.post("/login", name=PASSWORD, password="olga")
            client.post("/login", name="olga", password=PASSWORD)
            page = client.get("/").text
            process.send_signal(signal.SIGTERM)
            _, log = process.communicate(timeout=100)
        finally:
            process.kill()
    assert process.returncode == 0, log
    assert "The database is unavailable" in page
    assert [json.loads(line)["code"] for line in log.splitlines()] == ["dashboard_started", "dashboard_login_failed"]
    assert [secret for secret in (PASSWORD, "hush") if secret in log + page] == []
