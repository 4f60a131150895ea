"""The event loop of one connection. It has its own thread, so that it answers heartbeats while the worker is idle."""

import asyncio
import os
import selectors
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from sinks.basics.events import Events
from sinks.runtime.executors import EventLoop

log = Events("sinks.pipelined")

CLOSE_STEP_S: Final = 0.25
"""The time for each of the three steps of `ConnectionLoop.end`."""


class ConnectionLoop(EventLoop):
    """An event loop that can be ended together with its connection."""

    def __init__(self, name: str) -> None:
        self._selector = selectors.DefaultSelector()
        super().__init__(name, loop=asyncio.SelectorEventLoop(self._selector))
        self.loop.set_exception_handler(_log_error)

    def end(self, disconnect: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `disconnect`, and end the loop, its tasks and its sockets, even if the peer does not respond."""
        self.submit(self._end(disconnect))
        self.join()

    async def _end(self, disconnect: Callable[[], Coroutine[Any, Any, None]]) -> None:
        try:
            close_task = asyncio.create_task(disconnect())
            await asyncio.wait([close_task], timeout=CLOSE_STEP_S)
            self._shut_sockets_down()
            await asyncio.wait([close_task], timeout=CLOSE_STEP_S)
            if other_tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                for task in other_tasks:
                    task.cancel()
                await asyncio.wait(other_tasks, timeout=CLOSE_STEP_S)
        finally:
            self.close()

    def _shut_sockets_down(self) -> None:
        """Shut the sockets down, because neither pika nor nats-py can drop a connection whose peer is silent."""
        for key in self._selector.get_map().values():
            with suppress(OSError), socket.socket(fileno=os.dup(key.fd)) as copy:
                if copy.family in (socket.AF_INET, socket.AF_INET6):  # Skip the socket pair that wakes the loop.
                    copy.shutdown(socket.SHUT_RDWR)


def _log_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    # asyncio's own handler prints the arguments of a callback, which may be a payload.
    error = type(context.get("exception")).__name__
    log.debug("a task of the broker's client library failed: %s", error, code="client_task_failed")
