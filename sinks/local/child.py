"""The child's side of `sinks.local.process`: `python -P -m sinks.local.child FD`."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from multiprocessing.connection import Connection
from queue import SimpleQueue
from typing import Any

from sinks.local.handlers import NotImportable, call, load
from sinks.local.process import dump_outcome
from sinks.local.workers import run_again


def main(connection: Connection) -> None:
    """Import what the parent names, then run what it sends, until it sends None."""
    # A signal for the whole group is the relay's to answer: what runs may finish. Not SIG_IGN: programs that a handler
    # starts would inherit it.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, frame: None)
    inbox: SimpleQueue[Any] = SimpleQueue()
    threading.Thread(target=_listen, args=(connection, inbox), daemon=True).start()
    names, on_error, tracebacks = inbox.get()
    try:
        handlers = load(names, on_error)
    except NotImportable as error:
        _say(connection, str(error).encode("utf-8", "replace"))
        return
    _say(connection, b"")
    raised: list[str] = []
    on_traceback = (lambda kind, text: raised.append(text)) if tracebacks else None
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        while (work := inbox.get()) is not None:
            name, message = work
            raised.clear()
            outcome = call(handlers[name], message, lambda work: run_again(loop, work), on_traceback)
            _say(connection, dump_outcome(outcome, raised[0] if raised else None))


def _say(connection: Connection, words: bytes) -> None:
    try:
        connection.send_bytes(words)
    except OSError:
        _end()


def _listen(connection: Connection, inbox: SimpleQueue[Any]) -> None:
    try:
        while (received := connection.recv()) is not None:
            inbox.put(received)
    except (EOFError, OSError):
        _end()
    inbox.put(None)


def _end() -> None:
    """The relay is gone, and somebody else will run what runs here: what it started ends with it."""
    os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    main(Connection(int(sys.argv[1])))
