"""Local handlers: which one is called, how it is imported, and what it gets."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import pytest
from pydantic import ValidationError

from relay.config.load import load as load_settings
from relay.errors import ConfigError
from sinks import base
from sinks.base import SinkConfig, SinkUnavailable
from sinks.key_order import AFTER_FAILURE
from sinks.local import Message, Reject, Retry, Snooze
from sinks.local.event_loop import shared_loop
from sinks.local.handlers import HandlerMap, NotImportable, load
from sinks.local.options import LocalOptions
from sinks.local.process import describe_exit
from sinks.local.results import Failures
from sinks.local.sink import LocalSink
from sinks.testing import batch, message
from tests.servers.base import wait_until

SECRET = "of the payload"


def no_loop(work: Coroutine[Any, Any, Any]) -> None:
    work.close()
    raise AssertionError("nothing is awaited here")


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("SendReceipt", "a:exact"),
        ("SendReminder", "a:send"),
        ("Send", "a:send"),
        ("order.v1", "a:version"),
        ("orderxv1", None),
        ("order.v12", None),
        ("Other", None),
        ("Send\nTwo lines", "a:send"),
    ],
)
def test_handler_of_a_kind(kind: str, expected: str | None) -> None:
    kinds = HandlerMap({"Send*": "a:send", "SendR*": "a:later", "SendReceipt": "a:exact", "order.v?": "a:version"})
    assert kinds.handler(kind) == expected


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("no_such_module:f", "handler no_such_module:f: ModuleNotFoundError: No module named 'no_such_module'"),
        ("tests.harness.local_handlers:nowhere", "handler tests.harness.local_handlers:nowhere: AttributeError: "),
        ("tests.harness.local_handlers:not_a_function", "expected a function, got int"),
        ("raising:f", "handler raising:f: RuntimeError at raising.py:1"),
        ("leaving:f", "handler leaving:f: SystemExit at leaving.py:1"),
        ("tests.harness.hosted_jobs:_generator", "without yield"),
        ("tests.harness.local_handlers", "jobs tests.harness.local_handlers: expected a module with functions"),
        ("hidden", "above the other decorators of hidden_job"),
        ("tests.nowhere", "jobs tests.nowhere: ModuleNotFoundError"),
    ],
)
def test_what_cannot_be_imported_is_named(
    name: str, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "raising.py").write_text("raise RuntimeError('secret')")
    (tmp_path / "hidden.py").write_text(
        "import functools, relay.jobs\ndef hidden_job(): ...\n"
        "hidden_job = functools.wraps(relay.jobs.job(hidden_job))(lambda: 0)"
    )
    (tmp_path / "leaving.py").write_text("raise SystemExit")
    monkeypatch.chdir(tmp_path)
    with pytest.raises(NotImportable) as caught:
        load(LocalOptions(handlers={"*": name}) if ":" in name else LocalOptions(jobs=[name]))
    assert reason in str(caught.value)
    assert "secret" not in str(caught.value)


def test_handlers_are_imported_when_the_sink_is_opened(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    sink = LocalSink(SinkConfig("jobs", LocalOptions(handlers={"*": "appears_later:handler"})))
    sink.close()
    with pytest.raises(SinkUnavailable, match="appears_later"):
        sink.open()
    (tmp_path / "appears_later.py").write_text("def handler(message): pass")
    sink.open()
    assert sink.send(batch([message(1)])) == [base.DELIVERED]
    sink.close()


async def cancel_the_others(message: Message) -> None:
    for task in asyncio.all_tasks() - {asyncio.current_task()} if message.id == 1 else ():
        task.cancel()


def test_a_task_that_is_cancelled_before_its_first_step_fails_its_message() -> None:
    options = LocalOptions(handlers={"*": f"{__name__}:cancel_the_others"}, concurrency=2)
    sink, is_blocked, may_go_on = LocalSink(SinkConfig("jobs", options)), threading.Event(), threading.Event()
    sink.open()
    # While the loop is blocked, both jobs are started. Their tasks are then created before either runs.
    shared_loop().call(lambda: is_blocked.set() or may_go_on.wait())
    is_blocked.wait()
    with ThreadPoolExecutor(1) as pool:
        sent = pool.submit(sink.send, batch([message(1), message(2)]))
        try:
            # The watcher may add a call of its own, to see whether the loop is blocked.
            wait_until(lambda: sum(call.__name__ == "_create_task" for call in list(shared_loop()._inbox)) == 2)
        finally:
            may_go_on.set()
        first, second = sent.result(60)
    sink.close()
    assert (first, type(second), "CancelledError" in second.reason) == (base.DELIVERED, base.Retry, True)


def return_work_that_never_starts(_: Message) -> Coroutine[Any, Any, None]:
    loop, has_returned = shared_loop().loop, threading.Event()

    def cancel_new_tasks() -> None:
        has_returned.set()
        if not [task.cancel() for task in asyncio.all_tasks() - earlier]:
            loop.call_soon(cancel_new_tasks)

    earlier = asyncio.all_tasks(loop)
    loop.call_soon_threadsafe(cancel_new_tasks)
    has_returned.wait()
    return asyncio.sleep(0)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_an_error_in_a_job_s_thread_outside_its_handler_fails_its_message() -> None:
    sink = LocalSink(SinkConfig("jobs", LocalOptions(handlers={"*": f"{__name__}:return_work_that_never_starts"})))
    sink.open()
    (outcome,) = sink.send(batch([message(1)]))
    sink.close()
    gc.collect()  # The warning about the coroutine must not reach a later test.
    assert (type(outcome), "CancelledError" in outcome.reason) == (base.Retry, True)


def test_stopping_begins_nothing_more() -> None:
    sink = LocalSink(SinkConfig("jobs", LocalOptions(handlers={"*": "builtins:repr"})))
    sink.open()
    outcomes = sink.send(batch([message(1), message(2)], stopping=lambda: True))
    assert outcomes == [base.Defer("not started: the relay is stopping")] * 2
    sink.close()


@pytest.mark.parametrize(
    ("payload", "args"),
    [(b'[1, "a"]', [1, "a"]), (b'{"a": 1}', [{"a": 1}]), (b"null", [None]), (b"[]", [])],
)
def test_arguments(payload: bytes, args: list[Any]) -> None:
    assert Message(message(1, payload=payload)).args == args


def test_message_is_parsed_when_asked() -> None:
    broken = Message(message(1, payload=b"{", key="k", headers={"a": 1}, attempts=3))
    assert (broken.id, broken.kind, broken.key, broken.headers, broken.attempts) == (1, "SendReceipt", "k", {"a": 1}, 3)
    assert broken.created_at.isoformat() == "2025-11-29T19:36:40.123457+00:00"
    assert repr(broken) == f"<Message id=1 kind='SendReceipt' message_id={broken.message_id}>"
    with pytest.raises(ValueError, match="Expecting"):
        _ = broken.payload
    binary = Message(message(1, payload=None, body=b"\xff"))
    assert (binary.body, binary.data) == (b"\xff", b"\xff")
    with pytest.raises(ValueError, match="has a body"):
        _ = binary.args


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (Retry("busy", after=30), base.Retry("busy", 30.0)),
        (Retry("busy", timedelta(minutes=1)), base.Retry("busy", 60.0)),
        (Reject("no such customer"), base.Reject("no such customer")),
        (Snooze(timedelta(minutes=1), "later"), base.Retry("later", 60.0, counted=False)),
        (ExceptionGroup("tasks", [ExceptionGroup("inner", [Reject("no")]), Snooze()]), base.Reject("no")),
    ],
    ids=["seconds", "timedelta", "reject", "snooze", "from a task group"],
)
def test_what_a_handler_raises_is_an_outcome(error: Exception, outcome: base.Outcome) -> None:
    assert Failures({}, no_loop, LocalOptions(jobs=("shop",))).conclude(error, Message(message(1))) == (outcome, None)


def test_reason_says_where_but_not_what() -> None:
    with pytest.raises(ExceptionGroup) as caught:
        raise ExceptionGroup(SECRET, [Snooze(), ValueError(SECRET)])
    outcome, traceback = Failures({}, no_loop, LocalOptions(jobs=("shop",))).conclude(caught.value, Message(message(1)))
    assert "In this group (most recent call last):\nValueError" in traceback
    assert isinstance(outcome, base.Retry)
    assert outcome.reason.startswith("ExceptionGroup at ")
    assert "test_local.py:" in outcome.reason
    assert SECRET not in outcome.reason + traceback


STEPS: list[tuple[str, int]] = []
GATE = threading.Event()


def gated(message: Message) -> None:
    """Notes that it begins, waits for the gate, and notes that it is done. The second message fails."""
    STEPS.append(("begun", message.id))
    assert GATE.wait(30)
    STEPS.append(("done", message.id))
    if message.id == 2:
        raise Retry("no")


@pytest.mark.parametrize("ordered", [True, False])
def test_one_message_of_a_key_at_a_time(ordered: bool) -> None:
    """Others run meanwhile. After the first that fails no later one of its key begins."""
    STEPS.clear()
    GATE.clear()
    options = LocalOptions(handlers={"*": f"{__name__}:gated"}, concurrency=4)
    sink = LocalSink(SinkConfig("jobs", options, ordered=ordered))
    sink.open()
    messages = [message(1, key="a"), message(2, key="a"), message(3), message(4, key="a")]
    with ThreadPoolExecutor() as pool:
        sent = pool.submit(sink.send, batch(messages))
        wait_until(lambda: len(STEPS) == (2 if ordered else 4))
        assert set(STEPS) == {("begun", number) for number in ((1, 3) if ordered else (1, 2, 3, 4))}
        GATE.set()
        last = AFTER_FAILURE if ordered else base.DELIVERED
        assert sent.result() == [base.DELIVERED, base.Retry("no"), base.DELIVERED, last]
    assert not ordered or STEPS.index(("done", 1)) < STEPS.index(("begun", 2))
    assert (("begun", 4) in STEPS) is not ordered
    sink.close()


@pytest.mark.parametrize(
    ("written", "seconds"), [("500ms", 0.5), ("10s", 10.0), ("1.5h", 5400.0), ("2d", 172_800.0), (3, 3.0)]
)
def test_timeout(written: object, seconds: float) -> None:
    assert LocalOptions.model_validate({"handlers": {"*": "a:b"}, "timeout": written}).timeout == seconds


@pytest.mark.parametrize("written", ["", "ten", "0s", "-1s", "5 weeks", "31d", True, None, float("nan")])
def test_timeout_that_is_none(written: object) -> None:
    with pytest.raises(ValidationError, match="a duration"):
        LocalOptions.model_validate({"handlers": {"*": "a:b"}, "timeout": written})


def configured(text: str, tmp_path: Path) -> Any:
    file = tmp_path / "relay.toml"
    file.write_text(f'[database]\nurl = "postgresql://localhost/app"\n[sinks.jobs]\ntype = "local"\n{text}')
    return load_settings(file, {}).sinks["jobs"]


def test_a_worker_may_hold_what_runs_at_once_and_a_thousand_more(tmp_path: Path) -> None:
    handlers = 'handlers = { "*" = "a:b" }\n'
    assert configured(handlers, tmp_path).batch_messages == 1001
    assert configured(handlers + "concurrency = 20", tmp_path).batch_messages == 1020
    assert configured(handlers + "concurrency = 20\nbatch_messages = 100", tmp_path).batch_messages == 100


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", 'sinks.jobs.handlers: expected a table such as { "Kind" = "module:name" }'),
        ("handlers = {}", "sinks.jobs.handlers: "),
        ('jobs = ["shop/jobs.py"]', "sinks.jobs.jobs: expected a list of modules"),
        ('jobs = ["jobs.py"]', "sinks.jobs.jobs: expected a list of modules"),
        ('jobs = ["jobs"]\njobs_per_process = 5', 'only beside executor = "process"'),
        ('handlers = { "A" = "no function" }', 'expected "module:function" for each kind'),
        ('handlers = { "A" = "a:b" }\nexecutor = "fiber"', "sinks.jobs.executor: expected 'thread' or 'process'"),
        ('handlers = { "A" = "a:b" }\nclient = { x = 1 }', "sinks.jobs.client.x: expected nothing"),
        ('handlers = { "A" = "a:b" }\nconcurency = 2', '(the nearest is "concurrency")'),
    ],
)
def test_configuration_problems(text: str, problem: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        configured(text, tmp_path)
    assert problem in str(caught.value)


def test_a_child_whose_relay_is_gone_ends_without_a_word(tmp_path: Path) -> None:
    """Its standard error is the relay's log. Whether it finds out by listening or by answering."""
    ours, theirs = socket.socketpair()
    with ours, theirs, (tmp_path / "stacks").open("wb") as stacks:
        descriptors = [theirs.fileno(), stacks.fileno()]
        argv = [sys.executable, "-P", "-m", "sinks.local.child", *map(str, descriptors)]
        child = subprocess.Popen(argv, pass_fds=descriptors, start_new_session=True, stderr=subprocess.PIPE)
        theirs.close()
        ours.shutdown(socket.SHUT_RD)  # from now on nobody hears it, and it still hears us
        connection = Connection(os.dup(ours.fileno()))
        connection.send(LocalOptions(handlers={"*": "json:dumps"}))
        _, said = child.communicate(timeout=60)
        connection.close()
    assert (child.returncode, said) == (-signal.SIGKILL, b"")


def test_a_child_s_end_is_described_also_for_a_signal_without_a_name():
    assert list(map(describe_exit, (3, -9, -35))) == ["ended with exit code 3", "died of SIGKILL", "died of signal 35"]
