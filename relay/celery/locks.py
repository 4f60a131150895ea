"""Releases the locks of celery-singleton and celery-once when a task is rolled back.

These libraries take a lock when a task is sent, and release it only after the task has run.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from relay.celery.bypasses import log
from relay.celery.sends import Outcome


def locking_library(task: Any) -> str | None:
    packages = (cls.__module__.partition(".")[0] for cls in type(task).__mro__)
    return next((name for name in packages if name in ("celery_singleton", "celery_once")), None)


def release_if_dropped(task: Any, args: Any, kwargs: Any) -> Callable[[Outcome], None] | None:
    """Return the `on_end` of a call that has taken a lock, or None for any other call."""
    match locking_library(task):
        case "celery_singleton":
            release = partial(task.unlock, task.generate_lock(task.name, args, kwargs))
        case "celery_once":
            release = partial(task.once_backend.clear_lock, task.get_key(args, kwargs))
        case _:
            return None

    def on_end(outcome: Outcome) -> None:
        try:
            if outcome == "dropped":
                release()
        except Exception as error:  # noqa: BLE001 - it must not replace the error that caused the rollback
            text = "task %s was rolled back, but its lock stays (%s)"
            log.warning(text, task.name, type(error).__name__, extra={"code": "task_lock_kept"})

    return on_end


def warn_of_locks(app: Any) -> None:
    if names := [name for name, task in app.tasks.items() if locking_library(task) and app._is_in_outbox(task)]:
        text = "a crash before the commit would leave these tasks locked; the outbox option dedupe_key would not: %s"
        log.warning(text, ", ".join(sorted(names)), extra={"code": "task_has_lock"})
