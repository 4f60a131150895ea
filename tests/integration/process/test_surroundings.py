"""What is around a relay cannot hold its messages: a log that nobody reads, a stuck worker, or being process 1."""

import json
import os
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from relay.telemetry import log_writer
from tests.harness.outbox import Relay
from tests.servers.base import LOCALHOST, free_port, run_server, wait_until

RELAY = str(Path(sys.executable).with_name("relay"))


@contextmanager
def unread_log(outbox):
    """A relay that logs each delivery into a pipe, with the pipe's other end."""
    port, env = free_port(), {**os.environ, **outbox.environment, "RELAY_LOG": '{"format": "json", "level": "debug"}'}
    argv = [RELAY, "run", "--http", f"{LOCALHOST}:{port}"]
    with subprocess.Popen(argv, env=env, cwd=outbox.folder, stderr=subprocess.PIPE) as process:
        try:
            yield process, Relay(None, port)
        finally:
            process.kill()


def test_a_log_that_nobody_reads_stops_no_delivery_and_lost_lines_are_counted(outbox):
    outbox.configure()
    outbox.patch_relays("from relay.telemetry import log_writer; log_writer.BUFFER_BYTES = 10_000")
    with unread_log(outbox) as (process, relay):
        outbox.insert(2000)
        outbox.wait_until_empty()
        wait_until(lambda: relay.metric("relay_log_lines_dropped_total") > 1000)
        events = (json.loads(line) for line in process.stderr)
        assert next(one for one in events if one["code"] == "log_lines_dropped")["count"] > 1000


def test_a_relay_stops_although_nobody_reads_its_log(outbox):
    outbox.configure()
    with unread_log(outbox) as (process, _):
        outbox.insert(2000)
        outbox.wait_until_empty()
        process.terminate()
        assert process.wait(60) == 0


def test_lines_that_have_waited_come_whole_and_in_order(monkeypatch):
    monkeypatch.setattr(log_writer, "WAIT_S", 0.01)
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    writer, lines = log_writer.LogWriter(writing), [f"{number} {'é' * 5000}\n" for number in range(50)]
    thread = threading.Thread(target=lambda: [writer.write(line) for line in lines])
    thread.start()
    thread.join(60)
    with open(reading, encoding="utf-8") as pipe:
        assert ([pipe.readline() for _ in lines], writer.dropped) == (lines, 0)
    os.close(writing)


def test_a_stuck_worker_loses_its_claim_to_another_relay(outbox):
    outbox.configure(lease="2s", send_timeout="1s")
    outbox.environment["RELAY_HTTP"] = '{"stuck_after": "1s"}'
    healthy = dict(outbox.environment)
    outbox.patch_relays(
        "import threading; from relay.claims.queue import Queue; Queue.decide = lambda *_: threading.Event().wait()"
    )
    ids = outbox.insert(100)
    with outbox.relay() as stuck:
        wait_until(outbox.broker.deliveries)
        outbox.environment = healthy
        with outbox.relay():
            outbox.wait_until_empty(timeout=90)
        assert (sorted(outbox.broker.copies()), stuck.healthy()) == (ids, False)
        wait_until(lambda: stuck.events("worker_stuck"))
        stuck.kill()


def leave_an_orphan(message):
    assert subprocess.run(["sh", "-c", "true & exit 3"], check=False).returncode == 3


@pytest.mark.system
def test_as_the_first_process_it_reaps_orphans_and_passes_signals_on(outbox):
    outbox.configure({"main": {"type": "local", "handlers": {"*": f"{__name__}:leave_an_orphan"}}}, max_attempts=1)
    argv = ["unshare", "--pid", "--fork", RELAY, "run"]
    env = {**outbox.environment, "PYTHONPATH": str(Path(__file__).parents[3])}
    with run_server(argv, ready=lambda: True, env=env, stop_signal=signal.SIGKILL) as server:
        outbox.insert(20)
        outbox.wait_until_empty()

        def children(pid):
            return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()

        (first,) = map(int, children(server.pid))
        wait_until(lambda: len(children(first)) == 1)
        assert outbox.count(table="dead") == 0
        os.kill(first, signal.SIGTERM)
        assert (server.process.wait(60), "relay_stopped" in server.tail()) == (0, True)
