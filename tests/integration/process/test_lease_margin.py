"""A job stops before its claim's lease ends, because another relay may start it at that very moment."""

import json
import time

from relay.delivery import leases
from tests.harness.clock import replace_time
from tests.harness.consuming import FOLDER
from tests.harness.json_lines import read_json_lines
from tests.harness.served import Served
from tests.servers.base import wait_until

LEASE_S = 3600


def test_a_job_whose_lease_is_not_renewed_stops_while_it_is_still_claimed(relay_database_url, tmp_path, monkeypatch):
    def notes():
        return [note["what"] for note in read_json_lines(tmp_path / "notes.jsonl")]

    monkeypatch.setenv(FOLDER, str(tmp_path))
    sink = {"type": "local", "handlers": {"*": "tests.harness.consuming:handle"}, "lease": f"{LEASE_S}s"}
    with Served(relay_database_url, {"jobs": sink}) as served:
        served.sql("insert into relay.outbox (kind, payload) values ('slow', %s)", json.dumps({"until": "go"}))
        try:
            wait_until(lambda: served.round() and notes(), what="the start of the job")
            replace_time(monkeypatch, leases, monotonic=lambda: time.monotonic() + 0.91 * LEASE_S)
            wait_until(lambda: notes() == ["begun", "failed"], what="the stop of the job")
        finally:
            (tmp_path / "go").touch()
