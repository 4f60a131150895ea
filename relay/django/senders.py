"""The tasks that a project sends through the outbox, with Celery or with Django's tasks framework."""

import sys
from contextlib import suppress
from importlib import import_module
from types import ModuleType
from typing import Any

from django.apps import apps
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS

from relay.django.task_runner import is_task
from relay.errors import InvalidMessage


def celery_app() -> Any:
    """Return the project's Celery app if its class is that of `relay.celery`, or else None."""
    app = _current_app()
    return app if hasattr(app, "outbox_options") else None


def _current_app() -> Any:
    return import_module("relay.celery.plain_apps").current_app() if "celery.app" in sys.modules else None


def wrong_class() -> str | None:
    """Return the problem of a project whose Celery app has Celery's own class."""
    app = _current_app()
    return import_module("relay.celery.plain_apps").problem_of(app) if app else None


def watch_celery(**_: Any) -> None:
    """Once the project has imported Celery, import `relay.celery`, which warns about an app with the wrong class."""
    if "celery" in sys.modules and "relay.celery" not in sys.modules:
        import_module("relay.celery")


def write_problems(alias: str) -> list[str]:
    """If Celery's tasks go to this database, write a test task and roll it back. Return the problems."""
    app = celery_app()
    return list(app.outbox_check()) if _writes_to(app, alias) and app._uses_outbox() else []


def _writes_to(app: Any, alias: str) -> bool:
    if not app or celery_problems():
        return False
    app_database = app.conf.get("outbox_database") or DEFAULT_DB_ALIAS
    return bool(app_database == alias)


def celery_problems() -> list[str]:
    """Return a sentence for each setting or task of Celery that cannot work with the outbox."""
    try:
        app = celery_app()
        return list(app.outbox_problems()) if app else []
    except Exception as error:  # noqa: BLE001 - a build step may have a placeholder for the broker, and must go on
        return [f"its settings, such as broker_url, raise {type(error).__name__}"]  # The text may quote a password.


def is_switched_off() -> bool:
    """Return whether Celery's `outbox_enabled` is false, and no task that is known by now uses the outbox anyway."""
    if any(str(config.get("BACKEND")).startswith("relay.") for config in getattr(settings, "TASKS", {}).values()):
        return False
    if (app := celery_app()) is None:  # Some projects import their app only with their first task.
        return getattr(settings, "CELERY_OUTBOX_ENABLED", True) is False
    try:
        # Use `_tasks`, because reading `app.tasks` would finalize the app in every command.
        return all(app.outbox_options(task) is None for task in (None, *app._tasks.values()))
    except InvalidMessage, TypeError:  # `celery_problems` reports a wrong option or setting.
        return False


def import_tasks() -> list[ModuleType]:
    """Import the apps' modules `tasks`, let Celery register their tasks, and return the modules."""
    modules = []
    for config in apps.get_app_configs():
        # Most apps have no such module, and a third-party app's module may need a library that is not installed.
        with suppress(Exception):
            modules.append(import_module(f"{config.name}.tasks"))
    if app := celery_app():
        # Ignore errors. `celery_problems` reports those of the outbox, and the project's hooks may need servers that
        # are unavailable during a check.
        with suppress(Exception):
            app.finalize(auto=True)
    return modules


def celery_tasks(alias: str) -> dict[Any, str | None]:
    """Return the Celery tasks that are written to this database, each with the sink that it names, if any."""
    app = celery_app()
    if not _writes_to(app, alias):
        return {}
    # Celery's built-in tasks are sent only by some workflows.
    project_tasks = (task for name, task in app._tasks.items() if not name.startswith(("celery.", "relay.")))
    supported_tasks = (task for task in project_tasks if not app._serializer_problem(task.serializer))
    return {task: options.get("sink") for task in supported_tasks if (options := app.outbox_options(task)) is not None}


def routed_kinds(alias: str) -> list[str]:
    """Return the kinds of the tasks in the apps' modules `tasks` that need a route in this database."""
    kinds = [
        task.module_path
        for module in import_tasks()
        for task in filter(is_task, vars(module).values())
        if getattr(task.get_backend(), "outbox_database", None) == alias
    ]
    return kinds + [task.name for task, sink in celery_tasks(alias).items() if not sink]


def missing_keys(task: Any, sinks: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the settings that the best-matching sink lacks to send a Celery task. Empty if a sink fits."""
    from kombu.serialization import registry

    broker = task.app.connection_for_write()
    required_keys = {
        "redis": {"type": "celery", "prefix": broker.transport_options.get("global_keyprefix") or ""},
        "amqp": {"type": "rabbitmq", "envelope": "celery"},
        "sqs": {"type": "sqs", "envelope": "celery"},
    }.get(broker.transport.driver_type)
    if required_keys is None or task.app.conf.task_always_eager:
        return {}
    content_type = registry.name_to_type.get(task.serializer or task.app.conf.task_serializer)

    def keys_missing_from(sink: dict[str, Any]) -> dict[str, Any]:
        keys = {key: value for key, value in required_keys.items() if sink.get(key, "") != value}
        if content_type not in (None, "application/json", *sink.get("content_types", ())):
            keys["content_types"] = [content_type]
        return keys

    return min(map(keys_missing_from, sinks or [{}]), key=lambda keys: ("type" in keys, len(keys)))
