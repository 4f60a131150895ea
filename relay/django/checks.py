"""System checks for a missing schema, route or relay. All are warnings, because an error would stop `migrate`."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from django.apps import apps
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.migrations.recorder import MigrationRecorder

from relay.database.migrations import missing, unfinished
from relay.django import project
from relay.django.schema import query
from relay.django.task_runner import is_task
from relay.errors import ConfigError, RelayError
from relay.statements import statement


def check_settings(**_: Any) -> list[checks.CheckMessage]:
    """Check that the project has a database for the outbox. This needs no connection."""
    if any(map(project.has_outbox, connections.all())):
        return []
    hint = 'Set ENGINE to "django.db.backends.postgresql", and let your routers migrate the app "relay".'
    return [checks.Warning("No database in DATABASES can have the outbox.", hint=hint, id="relay.W001")]


def check_databases(databases: Sequence[str] | None = None, **_: Any) -> list[checks.CheckMessage]:
    """Check the schema, the routes and the relays of the databases that Django names."""
    if sys.argv[1:2] == ["migrate"]:  # It creates the schema now, and routes and relays can only follow.
        return []
    return [warning for alias in databases or () for warning in _check(connections[alias])]


def check_at_runserver(**_: Any) -> list[checks.CheckMessage]:
    """Check the default database when the development server starts, for which Django names no database."""
    return _check(connections[DEFAULT_DB_ALIAS]) if sys.argv[1:2] == ["runserver"] else []


def _check(connection: Any) -> list[checks.CheckMessage]:
    if not project.has_outbox(connection) or project.is_test_database(connection):
        return []
    try:
        found = list(_problems(connection))
    except (Error, RelayError) as error:
        found = [("W007", f"The outbox cannot be checked: {str(error).strip()}", "relay doctor")]
    other = "" if connection.alias == DEFAULT_DB_ALIAS else f" --database {connection.alias}"
    return [
        checks.Warning(text, hint=f"Run: python manage.py {command}{other}", obj=connection.alias, id=f"relay.{code}")
        for code, text, command in found
    ]


def _problems(connection: Any) -> Iterator[tuple[str, str, str]]:
    """Yield each problem as its code, its text, and the arguments of `manage.py` that fix or explain it."""
    run = partial(query, connection)
    if run(statement("django/is_denied")):
        return
    if todo := missing(run, only_reads=True):
        # After `migrate --fake`, or a restore without the schema, Django has nothing left to apply.
        is_recorded = ("relay", str(todo[-1])) in MigrationRecorder(connection).applied_migrations()
        state = "is missing" if todo[0].version == 1 else "is older than this release"
        yield "W002", f'The schema "relay" {state}.', "relay migrate" if is_recorded else "migrate"
        return
    if unfinished(run):
        yield "W002", 'The upgrade of the schema "relay" was interrupted.', "relay migrate"
    has_routes = bool(run(statement("apply/configured_routes")))
    if not has_routes:
        yield "W003", "The database has no routes, so messages wait in the outbox.", "relay apply"
    elif kinds := [kind for (kind,) in run(statement("django/unrouted_kinds"), {"tasks": _routed_tasks(connection)})]:
        names = ", ".join(map(repr, kinds))
        yield "W003", f"Messages of these kinds wait until you add a route for them: {names}.", "relay apply"
    if project.config_file() and project.can_load_configuration():
        from relay.admin.apply_plan import difference

        try:
            if difference(run, project.load_configuration(connection)) and has_routes:
                yield "W004", f"The sinks and routes differ from those in {project.config_file()}.", "relay apply"
        except ConfigError as error:
            yield "W005", f"The configuration is invalid: {'; '.join(error.problems)}", "relay config check"
    if sinks := [name for (name,) in run(statement("django/unserved_sinks"))]:
        yield "W006", f"No running relay serves these sinks, so their messages wait: {', '.join(sinks)}.", "relay run"


def _routed_tasks(connection: Any) -> list[str]:
    """Return the kinds of the tasks in the apps' modules `tasks` that need a route in this database."""
    modules = []
    for config in apps.get_app_configs():
        # Most apps have no such module, and that of another may need a queue library which this project does not use.
        with suppress(Exception):
            modules.append(import_module(f"{config.name}.tasks"))
    kinds = [
        task.module_path
        for module in modules
        for task in filter(is_task, vars(module).values())
        if getattr(task.get_backend(), "outbox_database", None) == connection.alias
    ]
    app = _celery_app()
    if app and not app.outbox_problems() and (app.conf.get("outbox_database") or DEFAULT_DB_ALIAS) == connection.alias:
        # Celery's built-in tasks are sent only by some workflows.
        options = {name: app.outbox_options(task) for name, task in app.tasks.items()}
        own = (name for name in options if not name.startswith(("celery.", "relay.")))
        kinds += [name for name in own if options[name] is not None and not options[name].get("sink")]
    return kinds


def _celery_app() -> Any:
    """Return the project's Celery app if it sends its tasks through the outbox, or else None."""
    if "relay.celery" not in sys.modules:
        return None
    app = sys.modules["celery"].current_app._get_current_object()
    return app if isinstance(app, sys.modules["relay.celery"].Celery) else None
