"""Warns of an application that is set up for the outbox, but has Celery's own class."""

import sys
from typing import Any

from celery import signals
from celery.utils.serialization import strtobool

from relay.basics.private_api import private_api
from relay.celery.bypasses import log

with private_api("celery"):
    from celery import _state

    _ = _state._tls.current_app, _state.default_app, _state.connect_on_app_finalize


def watch() -> None:
    """Check each application when a worker starts it, and check the current application when a task is sent."""
    _state.connect_on_app_finalize(warn)
    signals.after_task_publish.connect(warn_of_current)


def current_app() -> Any:
    """Return the current application, or None.

    `celery.current_app` would create a missing application, which would then remain the default for all other threads.
    """
    return _state._tls.current_app or _state.default_app


def problem_of(app: Any) -> str | None:
    if app is None or hasattr(app, "outbox_options") or app.conf.task_always_eager:
        return None
    enabled = app.conf.get("outbox_enabled")
    if enabled is None:
        enabled = app.conf.get("outbox_database") is not None or bool(app.conf.broker_url and _is_djangos_only_use())
    if not (enabled and strtobool(enabled)):
        return None
    return (
        f'the Celery app "{app.main}" sends its tasks straight to the broker, because its class is not '
        "relay.celery.Celery. Create the app with that class, and call its set_default(). "
        "If it should not use the outbox, set its outbox_enabled to False"
    )


def warn(app: Any) -> None:
    if hasattr(app, "_outbox_warned"):
        return
    if problem := problem_of(app):
        app._outbox_warned = True
        log.warning("%s", problem, extra={"code": "outbox_bypassed"})


def warn_of_current(**_: Any) -> None:
    warn(current_app())


def _is_djangos_only_use() -> bool:
    """Return whether `relay.django` is installed, and not as the backend of Django's own tasks."""
    if "relay.django.apps" not in sys.modules:
        return False
    from django.conf import settings

    backends = (str(config.get("BACKEND")) for config in getattr(settings, "TASKS", {}).values())
    is_on = getattr(settings, "CELERY_OUTBOX_ENABLED", True)
    return is_on and not any(backend.startswith("relay.") for backend in backends)
