"""Every run ends, whatever its job raises and whatever fails in the relay, and leaves nothing for the next."""

import json
import os
import signal
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.harness.job_sinks import JOBS, KINDS, configure, job, story, write
from tests.harness.local_sinks import both_executors, dead, wait_for
from tests.harness.patched import ROOT
from tests.servers.base import LOCALHOST, wait_until

FAULT = """
from {module} import {owner} as owner
original, calls = owner.{method}, []

def faulty(self, *arguments, **options):
    calls.append(None)
    if {when}:
        raise {error}
    return original(self, *arguments, **options)

owner.{method} = faulty
"""


def patch(outbox, code):
    outbox.patch_relays(code)
    outbox.environment["PYTHONPATH"] += f"{os.pathsep}{ROOT}"


def plant(outbox, name, when="True", error="ZeroDivisionError"):
    module, owner, method = name.rsplit(".", 2)
    patch(outbox, FAULT.format(module=module, owner=owner, method=method, when=when, error=error))


@both_executors
def test_an_exception_that_refuses_changes_or_questions_ends_its_job(outbox, executor):
    configure(outbox, jobs=JOBS, executor=executor, concurrency=1, max_attempts=3)
    jobs = {write(outbox, kind, name): name for kind in ("raises", "raises_later") for name in ("Frozen", "Secretive")}
    with outbox.relay():
        outbox.wait_until_empty()
    assert {number: (attempts, error.split()[0]) for number, (attempts, error) in dead(outbox).items()} == {
        number: (1, name) for number, name in jobs.items()
    }


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("name", "executor"),
    [
        ("sinks.local.results.Failures.conclude", "thread"),
        ("sinks.local.results.Failures.conclude", "process"),
        ("sinks.local.runs.Run._log_fields", "thread"),
        ("sinks.local.runs.Run._log_fields", "process"),
        ("sinks.local.runs.Run._message", "thread"),
        ("sinks.runtime.executors.ThreadPool.run", "thread"),
    ],
)
def test_a_run_ends_although_a_step_of_ours_fails(outbox, name, executor):
    configure(outbox, executor=executor, concurrency=1, max_attempts=2)
    plant(outbox, name)
    jobs = [job(outbox, kind, "fail") for kind in KINDS]
    with outbox.relay():
        outbox.wait_until_empty(timeout=90)
    assert {number: attempts for number, (attempts, _) in dead(outbox).items()} == dict.fromkeys(jobs, 2)


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("name", "when"),
    [
        ("relay.telemetry.metrics.Metrics.took_calls", "len(calls) == 1"),
        ("relay.delivery.ended_jobs.SettleGroups.ready_to_settle", "arguments[0]"),
    ],
)
def test_ended_jobs_are_settled_although_the_worker_fails_after_collecting_them(outbox, name, when):
    configure(outbox)
    plant(outbox, name, when)
    number = job(outbox, "plain")
    with outbox.relay() as relay:
        outbox.wait_until_empty()
        assert relay.events("worker_failed")
    assert story(outbox, number) == ["done"]


def test_a_fault_in_one_job_s_stop_is_logged_once_and_other_jobs_still_time_out(outbox):
    configure(outbox, timeout="300ms", max_attempts=1)
    plant(outbox, "sinks.local.in_relay.InRelay._stop", "self.call.messages[0].kind == 'plain'")
    _, other = job(outbox, "plain", "spin"), job(outbox, "awaited", "spin")
    with outbox.relay() as relay:
        wait_until(lambda: other in dead(outbox) and relay.events("job_stop_failed"), what="the other job's timeout")
        assert len(relay.events("job_stop_failed")) == 1
        relay.kill()


def test_the_death_of_the_watcher_fails_livez(outbox):
    configure(outbox)
    plant(outbox, "sinks.runtime.hosting.watcher.Watcher._check", error="MemoryError")
    with outbox.relay() as relay:
        wait_until(
            lambda: json.loads(relay.get("livez"))["thread_ended"] and not relay.healthy(), what="/livez failing"
        )
        relay.kill()


def test_a_stop_waits_for_a_blocking_call_for_as_long_as_its_timeout_allows(outbox):
    configure(outbox, jobs=JOBS, cleanup_timeout="500ms")
    jobs = [write(outbox, "blocks", 3) for _ in range(3)]
    with outbox.relay("--grace=0.1s", "--stop-timeout=19s") as relay:
        wait_for(outbox, "begun", 3)
        relay.signal(signal.SIGTERM)
        assert relay.exit_code() == 0
    assert [story(outbox, number) for number in jobs] == [["begun", "cleaned up"]] * 3
    assert (outbox.count("attempts = 0"), outbox.count(table="claims")) == (3, 0)


class Download(BaseHTTPRequestHandler):
    def do_GET(self):
        chunks = 10**6 if self.path == "/endless" else 1
        self.send_response(200)
        self.send_header("Content-Length", str(chunks * 20_000))
        self.end_headers()
        with suppress(OSError):
            for _ in range(chunks):
                self.wfile.write(b"small" * 4000)
                time.sleep(0.01)


def test_a_timeout_in_a_download_returns_its_connection_to_the_shared_pool(outbox):
    configure(outbox, jobs=JOBS, concurrency=1, max_attempts=1)
    with ThreadingHTTPServer((LOCALHOST, 0), Download) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://{LOCALHOST}:{server.server_port}"
        stopped = [write(outbox, "downloads", f"{url}/endless", stream) for stream in (False, True)]
        later = write(outbox, "downloads_little", url)
        with outbox.relay():
            outbox.wait_until_empty()
        server.shutdown()
    assert (dead(outbox), story(outbox, later)) == (dict.fromkeys(stopped, (1, "timed out after 1 s")), ["small"])


def test_a_debugger_s_trace_function_outlasts_a_timeout(outbox):
    configure(outbox, jobs=JOBS, concurrency=1, on_start="tests.harness.unruly_jobs:start_tracing")
    outbox.insert(kind="limited", max_attempts=1)
    later = write(outbox, "is_traced")
    with outbox.relay():
        outbox.wait_until_empty()
    assert story(outbox, later) == ["True"]


@both_executors
def test_an_untested_python_is_named_and_its_threads_are_not_interrupted(outbox, executor):
    configure(outbox, jobs=JOBS, executor=executor, timeout="300ms", cleanup_timeout="1s", max_attempts=1)
    patch(outbox, "from sinks.local import tracing; tracing.IS_TESTED = False")
    number = write(outbox, "blocks", 0.01)
    with outbox.relay() as relay:
        wait_until(lambda: relay.events("handler_stuck") or dead(outbox), what="the end of its time")
        assert len(relay.events("interrupts_unavailable")) == 1
        assert story(outbox, number) == ["begun"] + ["cleaned up"] * (executor == "process")
        relay.kill()
