"""`/livez` and `/readyz`: what fails them, and what must not. A sink that hangs: `tests/e2e/test_alerts.py`."""

from __future__ import annotations

import json
import sys
import threading
from pathlib import Path
from unittest.mock import Mock

import psycopg
import pytest

from relay.database.connection import Database
from relay.runtime import liveness
from relay.runtime.shutdown import Shutdown
from sinks.base import SinkConfig
from sinks.local.options import LocalOptions
from sinks.local.sink import LocalSink
from tests.harness.clock import replace_time
from tests.harness.outbox import Outbox, Relay
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import LOCALHOST, free_port, port_open, run_server, wait_until


def states(relay: Relay) -> dict[str, str]:
    return {name: sink["state"] for name, sink in json.loads(relay.get("readyz"))["sinks"].items()}


def test_a_relay_is_ready_while_one_sink_can_deliver(outbox: Outbox, tmp_path: Path) -> None:
    other = ScriptedBroker(tmp_path)
    sinks = {"main": {}, "down": {"folder": str(tmp_path)}}
    outbox.configure(sinks)
    outbox.configure({**sinks, "new": {}}, applied=False)
    other.script(open={"do": "unavailable", "reason": "nobody is there"})
    with outbox.relay() as relay:
        wait_until(lambda: states(relay) == {"main": "ok", "down": "unavailable", "new": "not served"})
        assert json.loads(relay.get("readyz"))["sinks"]["down"]["reason"] == "nobody is there"
        assert (relay.ready(), relay.metric("relay_ready")) == (True, 1)
        outbox.broker.script(batch="unavailable")
        outbox.insert()
        wait_until(lambda: not relay.ready())
        assert relay.healthy()
        assert relay.get("healthz") == relay.get("livez")
        outbox.sql("update relay.sinks set paused_at = now(), paused_reason = 'repairs' where name = 'main'")
        wait_until(lambda: states(relay)["main"] == "paused")
        assert relay.ready(), "an operator's decision must not stop a deployment"


def test_the_configuration_chooses_the_address(outbox: Outbox) -> None:
    outbox.configure(type="memory")
    configured, given = free_port(), free_port()
    outbox.environment["RELAY_HTTP_ADDRESS"] = f"{LOCALHOST}:{configured}"
    argv = [sys.executable, "-m", "relay", "run"]
    with run_server(argv, ready=lambda: port_open(configured), env=outbox.environment):
        with outbox.relay(port=given):  # `--http` wins, else the port would be taken
            assert port_open(given)


def test_a_thread_is_stuck_only_beyond_the_limit_that_it_has_announced(
    outbox: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One waits for the database, one between two rounds, one for a lock that nobody gives back."""
    clock = Mock(return_value=0.0)
    replace_time(monkeypatch, liveness, monotonic=clock)
    stopping, never, database = Shutdown(), threading.Event(), Database(outbox.url, timeout=600)

    def deadlock() -> None:
        stopping.wait(0)
        never.wait()

    def rest() -> None:
        stopping.wait(600)

    def ask() -> None:
        database.query("select pg_advisory_lock(1)")
        database.close()

    threads = [stopping.thread(run.__name__, run, slack=10) for run in (ask, deadlock, rest)]
    with psycopg.connect(outbox.url) as blocker:
        blocker.execute("select pg_advisory_lock(1)")
        for thread in threads:
            thread.start()
        wait_until(lambda: [thread.back_by for thread in threads] == [600, 0, 600])
        wait_until(lambda: blocker.execute("select from pg_locks where not granted and objid = 1").rowcount)
        for now, stuck in ((129, []), (131, ["deadlock"]), (729, ["deadlock"]), (731, ["ask", "deadlock", "rest"])):
            clock.return_value = now
            assert [name for name in liveness.stuck_threads(120) if name in ("ask", "deadlock", "rest")] == stuck
    never.set()
    stopping.stop()
    for thread in threads:
        thread.join()


def test_a_long_job_is_not_a_stuck_loop() -> None:
    sink = LocalSink(SinkConfig("jobs", LocalOptions.model_validate({"handlers": {"*": "a:b"}, "timeout": "1h"})))
    assert sink.longest_send(Mock(messages=[1, 2])) > 2 * 3600
