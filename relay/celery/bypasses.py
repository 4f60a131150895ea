"""Logs and counts the tasks that the outbox cannot take, and that go straight to the broker."""

import logging
from traceback import walk_tb
from typing import Any, Final

from relay.celery.failures import Unreachable, traceback_of

log: Final = logging.getLogger("relay.celery")


def summarize_names(names: list[str]) -> str:
    return names[0] + (f" (with {len(names) - 1} more)" if names[1:] else "")


def record(app: Any, names: list[str], cause: str, reason: str) -> None:
    app.outbox_bypasses[cause] += len(names)
    log.warning(
        "task %s goes straight to the broker: %s. Such tasks in this process: %d",
        summarize_names(names),
        reason,
        app.outbox_bypasses[cause],
        extra={"code": "task_sent_directly"},
    )


def log_traceback(app: Any, failure: Unreachable) -> None:
    """Log the traceback of a failure other than an outage, once for each error and source location."""
    if failure.cause == "unavailable" or failure.__cause__ is None:
        return
    locations = [(frame.f_code, line) for frame, line in walk_tb(failure.__cause__.__traceback__)]
    logged_errors = vars(app).setdefault("_outbox_explained", set())
    key = (str(failure), *locations[-1:])
    if key not in logged_errors:
        logged_errors.add(key)
        text = "tasks bypass the outbox until this is mended: %s\n%s"
        log.error(text, failure, traceback_of(failure), extra={"code": "outbox_bypassed"})
