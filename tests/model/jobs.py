"""What local sinks run. One function for each of them, so that each has a file of what was done.

A payload is [number, key, what to do…]: such jobs fail as they say, until the file "healed" is there. One that
says "hang" waits for as long as the `Gate` is closed.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import random
import time
from collections.abc import Callable
from pathlib import Path

from sinks.local import Defer, Message, Reject, Retry, Snooze

FOLDER = "MODEL_FOLDER"
LONGEST_S = 0.03
REFUSING = "refusing"
"""The file that exists during the last trial of `liveness.py`."""
HANGING = "{sink}.hanging.{number}"
"""The file that a job creates before it hangs."""
RUNS = "{sink}.runs"
"""The file with a line for each run of a consumer's job that has ended, in whatever way."""
SNOOZED = "it snoozes as the message says"


class Gate:
    """A lock on a file. A thread that waits for it is in a system call, where no exception reaches it."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "gate"
        self._held: int | None = None

    def close(self) -> None:
        if self._held is None:
            # A new file, because a frozen relay may have the lock of the last one.
            self._held = os.open(new := self._path.with_suffix(".new"), os.O_CREAT)
            fcntl.flock(self._held, fcntl.LOCK_EX)
            new.replace(self._path)

    def open(self) -> None:
        if self._held is not None:
            fcntl.flock(self._held, fcntl.LOCK_UN)
            os.close(self._held)
            self._held = None

    def wait(self) -> None:
        with self._path.open() as file:
            fcntl.flock(file, fcntl.LOCK_SH)


def local_threads(message: Message) -> None:
    _work(message, "local_threads")


def local_processes(message: Message) -> None:
    _work(message, "local_processes")


async def local_skip(message: Message) -> None:
    await asyncio.to_thread(_work, message, "local_skip")


def local_block(message: Message) -> None:
    _work(message, "local_block")


def _consumer(name: str) -> Callable[[Message], None]:
    """A function that also notes each of its runs, for `overlaps.py`. An interrupt reaches it while it is slow."""

    def run(message: Message) -> None:
        began = time.monotonic()
        try:
            _work(message, name, _sleep_in_steps)
        finally:
            number, key, *what = message.args
            if what[:1] != ["hang"]:
                noted = [began, time.monotonic(), number, key, os.environ["MODEL_RELAY"]]
                _append(Path(os.environ[FOLDER]) / RUNS.format(sink=name), noted)

    return run


stream_consumer = _consumer("stream_consumer")
stream_consumer_skip = _consumer("stream_consumer_skip")
stream_consumer_block = _consumer("stream_consumer_block")
kafka_consumer = _consumer("kafka_consumer")
sqs_consumer = _consumer("sqs_consumer")


def _sleep_in_steps(seconds: float) -> None:
    until = time.monotonic() + seconds
    while (left := until - time.monotonic()) > 0:
        time.sleep(min(left, LONGEST_S))


def uneven_s(slow_s: float) -> float:
    """The time of one answer. One in a hundred is slow."""
    return slow_s if random.random() < 0.01 else random.uniform(0, LONGEST_S)


def is_refused(folder: Path, sink: str, what: list[object]) -> bool:
    """Whether a sink refuses a message that says `what`. Each refusal of the last trial adds a byte to a file."""
    if what != ["refused"]:
        return False
    if not (folder / REFUSING).exists():
        return not (folder / "healed").exists()
    with (folder / f"{sink}.refusals").open("ab") as file:
        file.write(b".")
    return True


def _work(message: Message, name: str, sleep: Callable[[float], None] = time.sleep) -> None:
    folder = Path(os.environ[FOLDER])
    number, key, *what = message.args
    if is_refused(folder, name, what):
        raise Defer("as the message says")
    if what[:1] == ["hang"]:
        (folder / HANGING.format(sink=name, number=number)).touch()
        Gate(folder).wait()
    if not (folder / "healed").exists():
        if (folder / "down").exists():
            raise Defer("the test switched it off")
        match what:
            case ["fail", times] if message.attempts <= times:
                raise Retry("as the message says", random.uniform(0, 0.5))
            case ["error", times] if message.attempts <= times:
                raise KeyError(number)
            case ["exit", times] if message.attempts <= times:
                raise SystemExit(3)
            case ["reject"]:
                raise Reject("as the message says")
            case ["snooze"] if random.random() < 0.7:
                raise Snooze(reason=SNOOZED)
            case ["time out", times] if message.attempts <= times:
                while not (folder / "healed").exists():
                    time.sleep(0.01)
            case _:
                pass
    sleep(uneven_s(2.5))
    _append(folder / f"{name}.jsonl", [number, key])


def _append(path: Path, line: object) -> None:
    # One write at the end of the file: processes do not mix their lines.
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    os.write(file, json.dumps(line).encode() + b"\n")
    os.close(file)
