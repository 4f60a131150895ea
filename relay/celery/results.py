"""Records in Redis how the tasks of a cut-over end, for `relay cutover ramp`. Other tasks are left alone.

The import connects Celery's signals, for any application class. `sinks/redis/results.py` describes the records.
"""

import re
import threading
from contextlib import suppress
from typing import Any, Final

from celery import signals, states

_HEADER: Final = "relay_result"
_TAG: Final = re.compile(r"([\w-]{1,64}:\d{1,16}):(\d{1,4})", re.ASCII)
_STARTED, _FAILED, _FINISHED = range(3)
_RUNNING_S: Final = 30
"""The seconds for which a task counts as running after its last sign of life."""
_RENEW_INTERVAL_S: Final = 5

# Kombu puts its `global_keyprefix` before the keys of some commands, but not before those of EVAL.
_SCRIPT: Final = """
redis.call('SETBIT', KEYS[1], ARGV[1], 1)
redis.call('EXPIRE', KEYS[1], 90 * 86400)
if ARGV[2] ~= '' then redis.call('SET', KEYS[2], ARGV[2], 'EX', 86400) end
if ARGV[3] ~= '0' then redis.call('SET', KEYS[3], 1, 'EX', ARGV[3]) else redis.call('EXPIRE', KEYS[3], 0) end
"""


def _record(app: Any, tag: object, bit: int, error: str = "") -> None:
    match = _TAG.fullmatch(tag) if isinstance(tag, str) else None
    if not match:
        return
    key = f"outbox-relay:pushes:{match[1]}:results"
    index = int(match[2])
    keys = (key, f"{key}:{index}", f"{key}:{index}:running")
    running_s = _RUNNING_S if bit == _STARTED else 0
    # Celery logs the error of a signal's receiver, and runs the task all the same.
    with app.pool.acquire(block=True, timeout=5) as connection:
        connection.default_channel.client.eval(_SCRIPT, 3, *keys, 4 * index + bit, error, running_s)


def _on_start(task: Any, **_: Any) -> None:
    tag = task.request.get(_HEADER)
    if not isinstance(tag, str):
        return
    # Celery acknowledges a task before it runs, so Redis has no other sign that the task is not lost.
    ended = task.request.relay_ended = threading.Event()
    threading.Thread(target=_renew, args=(task.app, tag, ended), name="relay-result", daemon=True).start()
    _record(task.app, tag, _STARTED)


def _renew(app: Any, tag: str, ended: threading.Event) -> None:
    while not ended.wait(_RENEW_INTERVAL_S):
        with suppress(Exception):  # The next try may work.
            _record(app, tag, _STARTED)


def _on_end(task: Any, state: str | None, retval: Any, **_: Any) -> None:
    tag = task.request.get(_HEADER)
    if ended := task.request.get("relay_ended"):
        ended.set()
    # A task that replaces itself ends as ignored.
    if state in (states.SUCCESS, states.IGNORED):
        _record(task.app, tag, _FINISHED)
        return
    # A retry without an exception only postpones the task, and does not count as a failure.
    error = getattr(retval, "exc", None) if state == states.RETRY else retval
    if error is not None:
        _record(task.app, tag, _FAILED, type(error).__name__)


def _on_unknown(sender: Any, message: Any, **_: Any) -> None:
    _record(sender.app, (message.headers or {}).get(_HEADER), _FAILED, "NotRegistered")


def _on_revoked(sender: Any, request: Any, expired: bool, **_: Any) -> None:
    tag = getattr(request, _HEADER, None)
    if expired:
        _record(sender.app, tag, _FAILED, "expiry")
    else:
        # A task that somebody has revoked must not be sent again.
        _record(sender.app, tag, _FINISHED)


signals.task_prerun.connect(_on_start)
signals.task_postrun.connect(_on_end)
signals.task_unknown.connect(_on_unknown)
signals.task_revoked.connect(_on_revoked)
