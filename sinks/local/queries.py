"""Finds the query that a thread waits for, and cancels it in PostgreSQL.

The server keeps running a query after its client has stopped waiting, or has even exited. This module neither imports
nor patches a driver. It finds the connection by inspecting the thread's stack.
"""

import asyncio
import ctypes
import dis
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from inspect import getattr_static
from types import FrameType
from typing import Any, Final, NamedTuple

from sinks.basics.events import Events
from sinks.local.frames import module_of
from sinks.local.safe_points import safe_points_of
from sinks.local.tracing import stack_from, stacks

log = Events("sinks.local")

CANCEL_TIMEOUT_S: Final = 5.0
ASYNCPG_WAIT_S: Final = 1.0
_ACTIVE: Final = 1
"""libpq's `PQTRANS_ACTIVE`."""
_PSYCOPG2_CALLS: Final = frozenset(
    [
        *("execute", "executemany", "callproc", "copy_expert", "copy_from", "copy_to"),
        *("fetchone", "fetchmany", "fetchall", "commit"),
    ]
)


class Query(NamedTuple):
    """A running query."""

    frame: FrameType
    """The frame that waits for the query."""
    connection: Any


class Canceller:
    """Cancels the queries of one thread, and notices whether a cancel came in time to make its query fail."""

    def __init__(self) -> None:
        self.has_failed_query = False
        self._callers: Collection[FrameType] = ()
        """The frames that wait for the cancelled query. They are cleared when any of them resumes."""
        self._cancel_lock = threading.Lock()
        """Held during a cancel. The job's thread waits for this lock, so that the cancel cannot hit the connection's
        next user.
        """

    def cancel(self, query: Query, stack: Callable[[], Sequence[FrameType]]) -> None:
        """Begin to cancel a query, unless a cancel is under way. `stack` returns the thread's current frames."""
        if not self._cancel_lock.acquire(blocking=False):
            return
        is_started = False
        try:
            # Check again, because the query may have ended before the lock was taken. From now on, the thread cannot
            # get past its next step.
            callers = stack_from(query.frame)
            if query_of(stack()) == query and not may_belong_to_other_thread(query):
                self._callers = callers
                start_cancel(query, self._cancel_lock.release)
                is_started = True
        finally:
            if not is_started:
                self._cancel_lock.release()

    def step(self, frame: FrameType, offset: int) -> None:
        """Wait for the end of a cancel. The thread calls this at each of its steps."""
        if self._cancel_lock.locked():
            with self._cancel_lock:
                pass
        if frame in self._callers:
            # If the query failed, the caller resumes at the start of an exception handler.
            self.has_failed_query |= offset in safe_points_of(frame.f_code).handlers
            self._callers = ()


def query_of(stack: Sequence[FrameType]) -> Query | None:
    """Return the query of psycopg or psycopg2 that a stack waits for."""
    with suppress(Exception):  # The thread keeps running, and may close the connection meanwhile.
        return _query_of(stack)
    return None


def _query_of(stack: Sequence[FrameType]) -> Query | None:
    for frame in stack:
        if frame.f_code.co_qualname == "Connection.wait" and module_of(frame).startswith("psycopg."):
            # The callers of `wait` hold the connection's lock, so the query belongs to this thread.
            connection = frame.f_locals.get("self")
            return Query(frame, connection) if connection and connection.pgconn.transaction_status == _ACTIVE else None
    active_connections = [
        conn for conn in _psycopg2_connections(stack) or () if conn.info.transaction_status == _ACTIVE
    ]
    return Query(stack[0], active_connections[0]) if len(active_connections) == 1 else None


def may_belong_to_other_thread(query: Query) -> bool:
    """Return whether another thread may own the query. psycopg2 does not show who is using a shared connection."""
    if not _is_psycopg2(query.connection, "connection"):
        return False
    with suppress(Exception):
        connections_by_thread = (
            _psycopg2_connections(stack) for stack in stacks().values() if query.frame not in stack
        )
        return any(
            connections is not None and (not connections or query.connection in connections)
            for connections in connections_by_thread
        )
    return True


def start_cancel(query: Query, on_end: Callable[[], None] = lambda: None) -> threading.Thread:
    """Cancel a query in a new thread, because a cancel has to open a connection.

    Raises `RuntimeError` if no thread can be started.
    """

    def cancel() -> None:
        try:
            if _is_psycopg2(query.connection, "connection"):
                _cancel_through_libpq(query.connection)
            else:
                query.connection.cancel_safe(timeout=CANCEL_TIMEOUT_S)
        except Exception as error:  # noqa: BLE001 - the drivers' classes are not imported
            log.warning("a stopped job's query may still run", code="query_not_cancelled", error=type(error).__name__)
        finally:
            on_end()

    thread = threading.Thread(target=cancel, name="query cancel", daemon=True)
    thread.start()
    return thread


def cancel_all(seconds: float) -> None:
    """Cancel the queries of all threads, and wait at most `seconds`. Use this only in a process with a single job."""
    deadline = time.monotonic() + seconds
    for thread in [start_cancel(query) for query in map(query_of, stacks().values()) if query is not None]:
        thread.join(max(0.0, deadline - time.monotonic()))


async def wait_for_asyncpg() -> None:
    """Wait for the tasks in which asyncpg cancels the queries of cancelled tasks. The process may be about to exit."""
    if "asyncpg" in sys.modules:
        frames = {task: getattr(task.get_coro(), "cr_frame", None) for task in asyncio.all_tasks()}
        if tasks := [
            task for task, frame in frames.items() if frame and frame.f_code.co_qualname == "Connection._cancel"
        ]:
            with suppress(asyncio.CancelledError):
                await asyncio.wait(tasks, timeout=ASYNCPG_WAIT_S)


def _psycopg2_connections(stack: Sequence[FrameType]) -> list[Any] | None:
    """Return the connections that a stack's innermost call names; None if it cannot be a query of psycopg2.

    That driver is written in C, so it has no frame of its own.
    """
    if not stack or "psycopg2" not in sys.modules or _PSYCOPG2_CALLS.isdisjoint(stack[0].f_code.co_names):
        return None
    frame = stack[0]
    names = set(_names_in_call(frame))
    if _PSYCOPG2_CALLS.isdisjoint(names):
        return None
    variables = frame.f_locals
    values: list[Any] = [variables.get(name, frame.f_globals.get(name)) for name in (*names, "self")]
    for _ in range(2):  # Follow two attributes. Unlike `getattr`, this runs none of the application's code.
        values += [getattr_static(value, name, None) for value in values if value is not None for name in names]
    connections = [value.connection for value in values if _is_psycopg2(value, "cursor")]
    connections = connections or [value for value in values if _is_psycopg2(value, "connection")]
    return list({id(conn): conn for conn in connections if conn is not None and not conn.closed}.values())


def _names_in_call(frame: FrameType) -> Iterator[str]:
    """Yield the variables and attributes on the lines of the call that a frame is in."""
    current_offset = frame.f_lasti
    instructions = [instr for instr in dis.get_instructions(frame.f_code) if instr.offset <= current_offset]
    if not instructions or "CALL" not in instructions[-1].opname:
        return
    if (call := instructions[-1].positions) is None:
        return
    first_line = call.lineno or 0
    last_line = call.end_lineno or 0
    for instr in instructions:
        line = instr.positions.lineno if instr.positions else None
        if line and first_line <= line <= last_line and "LOAD_" in instr.opname:
            operands = instr.argval if isinstance(instr.argval, tuple) else (instr.argval,)
            yield from (name for name in operands if isinstance(name, str) and instr.opname != "LOAD_CONST")


def _is_psycopg2(value: object, name: str) -> bool:
    return issubclass(type(value), getattr(sys.modules.get("psycopg2.extensions"), name, ()))


def _cancel_through_libpq(connection: Any) -> None:
    """Cancel a query through libpq directly.

    psycopg2's `cancel` holds the GIL, so an unresponsive server would freeze the whole process.
    """
    libpq = ctypes.CDLL(sys.modules["psycopg2._psycopg"].__file__)
    pointer = ctypes.c_void_p
    error_buffer = ctypes.create_string_buffer(256)
    prototype = ctypes.PYFUNCTYPE(pointer, pointer)
    get_cancel = prototype(("PQgetCancel", libpq))
    request = pointer(get_cancel(connection.pgconn_ptr))
    try:
        if not libpq.PQcancel(request, error_buffer, len(error_buffer)):
            raise ConnectionError
    finally:
        libpq.PQfreeCancel(request)
