"""An application with decorated jobs and hooks. All of them write down what happens, as `local_handlers` do."""

import asyncio
import contextvars
import json
import multiprocessing
import os
import socket
import subprocess
import time
import weakref
from contextlib import contextmanager

from relay.jobs import Reject, Retry, Snooze, current_message, job, should_stop
from tests.harness.json_lines import read_json_lines
from tests.harness.local_handlers import folder, note

TENANT = contextvars.ContextVar("tenant", default=None)
HELD = weakref.WeakSet()


class Held:
    """Stands for a job's large variable."""


def say(what):
    note(current_message(), what)


def is_there(name):
    return (folder() / name).exists()


@contextmanager
def cleaning_up():
    say("begun")
    try:
        yield
    finally:
        time.sleep(0.3)
        say("cleaned up")


def act(do, secret):
    """What plain and async jobs do alike."""
    if do == "fail":
        held = Held()
        say(f"sees {TENANT.get()} and {len(HELD)}")
        HELD.add(held)
        TENANT.set("somebody")
        try:
            {}[secret]
        except KeyError as error:
            raise ValueError(secret) from error
    if do == "snooze" and not is_there("go"):
        say("snoozed")
        raise Snooze
    if do in ("Retry", "Reject"):
        raise {"Retry": Retry, "Reject": Reject}[do]("asked")
    if do == "exit":
        os._exit(9)


@job
def plain(do="nothing", secret=""):
    act(do, secret)
    if do == "spin":
        with cleaning_up():
            while True:
                time.sleep(0.01)
    if do == "poll":
        say("begun")
        while not should_stop():
            time.sleep(0.01)
        time.sleep(0.3)
        say("cleaned up")
        raise Snooze
    if do == "program":
        with cleaning_up():
            program = subprocess.Popen(["sh", "-c", "sleep 300 & echo $!; wait"], stdout=subprocess.PIPE)
            say(f"program {int(program.stdout.readline())}")
            program.communicate()
    if do == "block":
        say("begun")
        with socket.create_server(("127.0.0.1", 0)) as server:
            say(f"port {server.getsockname()[1]}")
            server.accept()[0].close()
    if do == "pool":
        with multiprocessing.Pool(2) as pool:
            assert pool.map(abs, [-1, -2]) == [1, 2]
            pool.apply_async(time.sleep, (300,))
            time.sleep(0.05)
    say("done")


@job
async def awaited(do="nothing", secret=""):
    act(do, secret)
    if do in ("spin", "program"):
        say("begun")
        try:
            if do == "program":
                program = await asyncio.create_subprocess_exec("sleep", "300")
                say(f"program {program.pid}")
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.3)
            say("cleaned up")
    if do == "poll":
        say("begun")
        while not should_stop():
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.3)
        say("cleaned up")
        raise Snooze
    if do == "block":
        plain(do)
        return
    if do.startswith("in a thread: "):
        await asyncio.to_thread(plain, do.removeprefix("in a thread: "))
    say("done")


@job(kind="limited", timeout="300ms", max_attempts=3)
def with_limits():
    while True:
        time.sleep(0.01)


def _event(what):
    with (folder() / "hooks.jsonl").open("a") as file:
        file.write(json.dumps([what, os.getpid()]) + "\n")


def hook_events(where):
    return read_json_lines(where / "hooks.jsonl")


async def on_start():
    if is_there("unready"):
        raise ConnectionError
    _event("start")


def on_stop():
    _event("stop")


def on_error(error, message):
    note(message, f"on_error {type(error).__name__}")


async def on_dead(error, message):
    note(message, f"on_dead {type(error).__name__}")


def _generator(message):
    yield


def wrapped_generator(message):
    return _generator(message)


async def forgets_await(message):
    return awaited()
