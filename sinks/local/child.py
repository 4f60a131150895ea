"""The program of the child process that runs handlers for `executor = "process"`.

`sinks.local.process` starts it, with the file descriptor of a socket as its argument.
"""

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
from sinks.local.runs import run_to_completion


def main(connection: Connection) -> None:
    """Import the handlers that the parent names.

    Then run each message that the parent sends, and reply with its outcome, until it sends None.
    """
    # A signal for the whole group is handled by the relay: the running handler may finish. Not SIG_IGN: programs that a
    # handler starts would inherit it.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, frame: None)
    inbox: SimpleQueue[Any] = SimpleQueue()
    threading.Thread(target=_listen, args=(connection, inbox), daemon=True).start()
    names, on_error, tracebacks = inbox.get()
    try:
        handlers = load(names, on_error)
    except NotImportable as error:
        _send(connection, str(error).encode("utf-8", "replace"))
        return
    _send(connection, b"")
    raised: list[str] = []
    on_traceback = (lambda kind, text: raised.append(text)) if tracebacks else None
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        while (work := inbox.get()) is not None:
            name, message = work
            raised.clear()
            outcome = call(handlers[name], message, lambda work: run_to_completion(loop, work), on_traceback)
            _send(connection, dump_outcome(outcome, raised[0] if raised else None))


def _send(connection: Connection, data: bytes) -> None:
    try:
        connection.send_bytes(data)
    except OSError:
        _kill_process_group()


def _listen(connection: Connection, inbox: SimpleQueue[Any]) -> None:
    try:
        while (received := connection.recv()) is not None:
            inbox.put(received)
    except (EOFError, OSError):
        _kill_process_group()
    inbox.put(None)


def _kill_process_group() -> None:
    """Kill this process and its children.

    Called when the connection to the relay is lost: the current message will be run again, so its handler must not go
    on.
    """
    os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    main(Connection(int(sys.argv[1])))
