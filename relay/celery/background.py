"""Sends task events and declares reply queues in a thread, so that a transaction need not wait for the broker."""

import atexit
import os
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from relay.celery.bypasses import log

_MAX_QUEUED: Final = 10_000
_WAIT_TIMEOUT_S: Final = 1.0


def background_of(app: Any) -> Background:
    by_process: dict[int, Background] = vars(app).setdefault("_outbox_background", {})
    return by_process.get(os.getpid()) or by_process.setdefault(os.getpid(), Background(app))


class Background:
    """The queued broker operations of one application. The thread and its connection end when the queue is idle."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self._pid = os.getpid()
        self._changed = threading.Condition()
        self._queue: deque[Callable[[Any], object]] = deque()
        self._running = self._has_timed_out = False
        atexit.register(self.wait)

    def add(self, work: Callable[[Any], object]) -> None:
        """Queue `work`, which takes a kombu producer. The work is skipped if the broker is unavailable."""
        with self._changed:
            if len(self._queue) >= _MAX_QUEUED:
                _log_skipped("too many wait")
                return
            self._queue.append(work)
            self._changed.notify_all()
            if not self._running:
                with suppress(RuntimeError):  # Python starts no thread while it exits.
                    threading.Thread(target=self._serve, name="outbox-events", daemon=True).start()
                    self._running = True

    def wait(self) -> None:
        """Wait briefly for the queue to empty, unless the last wait timed out and no work has succeeded since."""
        if os.getpid() == self._pid:
            with self._changed:
                if not self._has_timed_out:
                    is_empty = self._changed.wait_for(lambda: not self._queue, _WAIT_TIMEOUT_S)
                    self._has_timed_out = not is_empty

    def _serve(self) -> None:
        producer = None
        while work := self._next_work():
            try:
                producer = producer or self._app.amqp.Producer(self._app.connection_for_write(), auto_declare=False)
                producer.connection.ensure_connection(max_retries=0)
                work(producer)
            except Exception as error:  # noqa: BLE001 - each transport has errors of its own
                _log_skipped(type(error).__name__)
                self._close(producer)
                producer = None
            with self._changed:
                self._queue.popleft()
                if producer is not None:
                    self._has_timed_out = False
                self._changed.notify_all()
        self._close(producer)

    def _next_work(self) -> Callable[[Any], object] | None:
        with self._changed:
            self._changed.wait_for(lambda: self._queue, 2)
            self._running = bool(self._queue) and os.getpid() == self._pid
            return self._queue[0] if self._running else None

    def _close(self, producer: Any) -> None:
        if producer and os.getpid() == self._pid:
            with suppress(Exception):
                producer.connection.release()


def _log_skipped(reason: str) -> None:
    text = "skipped a task's event or reply queue: the broker is unavailable (%s)"
    log.warning(text, reason, extra={"code": "task_event_skipped"})
