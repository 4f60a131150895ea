"""Logs and counts the tasks that go straight to the broker, although the application has asked for the outbox."""

from __future__ import annotations

import logging
import sys
from traceback import walk_tb
from typing import Any, Final

from relay.celery.failures import Unreachable, traceback_of

log: Final = logging.getLogger("relay.celery")


def first_of(names: list[str]) -> str:
    return names[0] + (f" (with {len(names) - 1} more)" if names[1:] else "")


def note(app: Any, names: list[str], cause: str, reason: str) -> None:
    app.outbox_bypasses[cause] += len(names)
    log.warning(
        "task %s goes straight to the broker: %s. Such tasks in this process: %d",
        first_of(names),
        reason,
        app.outbox_bypasses[cause],
        extra={"code": "task_sent_directly", "cause": cause},
    )


def explain(app: Any, failure: Unreachable) -> None:
    """Log the traceback of a failure that is no outage, once for each error and place."""
    if failure.cause == "unavailable" or failure.__cause__ is None:
        return
    places = [(frame.f_code, line) for frame, line in walk_tb(failure.__cause__.__traceback__)]
    known, key = vars(app).setdefault("_outbox_explained", set()), (str(failure), *places[-1:])
    if key not in known:
        known.add(key)
        text = "tasks bypass the outbox until this is mended: %s\n%s"
        log.error(text, failure, traceback_of(failure), extra={"code": "outbox_bypassed"})


def wrong_class(app: Any) -> str | None:
    """Return the problem of an application that is set up for the outbox, but has Celery's own class."""
    from celery.utils.serialization import strtobool

    if hasattr(app, "outbox_options") or app.conf.task_always_eager:
        return None
    enabled = app.conf.get("outbox_enabled")
    if enabled is None:
        enabled = app.conf.get("outbox_database") is not None or (app.conf.broker_url and _is_djangos_only_use())
    if not strtobool(enabled):
        return None
    return (
        f'the Celery app "{app.main}" sends its tasks straight to the broker, because its class is not '
        "relay.celery.Celery. Create the app with that class, and call its set_default(). "
        "If it should do without the outbox, set its outbox_enabled to False"
    )


def warn_of_wrong_class(app: Any) -> None:
    if problem := wrong_class(app):
        log.warning("%s", problem, extra={"code": "outbox_bypassed"})


def _is_djangos_only_use() -> bool:
    """Return whether `relay.django` is installed, and not as the backend of Django's own tasks."""
    if "relay.django.apps" not in sys.modules:
        return False
    from django.conf import settings

    backends = (str(one.get("BACKEND")) for one in getattr(settings, "TASKS", {}).values())
    is_on = getattr(settings, "CELERY_OUTBOX_ENABLED", True)
    return is_on and not any(backend.startswith("relay.") for backend in backends)
