"""System checks for problems that keep messages from being sent. They only warn, since errors stop `migrate`."""

import json
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from django.core import checks
from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.migrations.recorder import MigrationRecorder

from relay.basics.statements import statement
from relay.database.migrations import is_new, missing, unfinished
from relay.django import configuration, project, senders
from relay.django.schema import has_migrations, query
from relay.errors import ConfigError, RelayError
from relay.write.connections import has_outbox


def check_settings(**_: Any) -> list[checks.CheckMessage]:
    """Check the databases' engines and Celery's settings. This needs no connection."""
    if senders.is_switched_off():
        return []
    # Every command runs this check, and only these two should pay for importing all tasks and for asking the relay.
    is_thorough = sys.argv[1:2] in (["check"], ["runserver"])
    if is_thorough:
        senders.import_tasks()
    outbox_conns = list(filter(has_outbox, connections.all()))
    if not outbox_conns:
        hint = 'Set ENGINE to "django.db.backends.postgresql", and let your routers migrate the app "relay".'
        return [checks.Warning("No database in DATABASES can have the outbox.", hint=hint, id="relay.W001")]
    if problem := senders.wrong_class():
        return [checks.Warning(f"Celery bypasses the outbox: {problem}.", id="relay.W010")]
    if problems := senders.celery_problems():
        hint = "Change that, or set Celery's outbox_enabled to False."
        return [
            checks.Warning(f"Celery cannot send tasks: {problem}.", hint=hint, id="relay.W008") for problem in problems
        ]
    if not is_thorough:
        return []
    return [*(warning for conn in outbox_conns for warning in _check_sinks(conn)), *_check_jobs(outbox_conns[0])]


def _check_jobs(connection: Any) -> Iterator[checks.CheckMessage]:
    """Yield a warning for each job that the configuration would not run as the job declares."""
    if project.named_command() or not (project.config_file() and project.can_load_configuration()):
        return
    from relay.python_jobs.interface import examine_jobs

    try:
        settings = project.load_configuration(connection)
    except RelayError:  # W005 reports an invalid configuration.
        return
    for kind, description, *_ in examine_jobs(settings):
        yield checks.Warning(f"{description}.", hint=kind.fix, obj=kind.code, id="relay.W012")


def _check_sinks(connection: Any) -> Iterator[checks.CheckMessage]:
    """Yield a warning for each reason why no configured sink can send some of Celery's tasks."""
    tasks = senders.celery_tasks(connection.alias)
    if not (tasks and project.config_file() and configuration.is_readable()):
        return
    try:
        sinks = configuration.sinks(connection)
    except RelayError:  # The brokers' variables may be set only on the relay's host. W005 reports other errors.
        return
    first_task_by_hint: dict[str, str] = {}
    for task, sink_name in sorted(tasks.items(), key=lambda pair: pair[0].name):  # Celery's own order is random.
        is_fixed = isinstance(sink_name, str)  # A function chooses the sink for each call.
        keys = senders.missing_keys(task, [sink for name, sink in sinks.items() if name == sink_name or not is_fixed])
        if lines := ", ".join(f"{key} = {json.dumps(value)}" for key, value in keys.items()):
            sink = f"[sinks.{sink_name}]" if is_fixed else "its sink"
            first_task_by_hint.setdefault(f"In {project.config_file()}, give {sink}: {lines}", task.name)
    for hint, name in first_task_by_hint.items():
        yield checks.Warning(f"No sink can send tasks such as {name} to Celery's broker.", hint=hint, id="relay.W009")


def check_databases(databases: Sequence[str] | None = None, **_: Any) -> list[checks.CheckMessage]:
    """Check the schema, the routes and the relays of the databases that Django names."""
    if sys.argv[1:2] == ["migrate"]:  # `migrate` is about to create the schema, which routes and relays need first.
        return []
    return [warning for alias in databases or () for warning in _check(connections[alias])]


def check_at_runserver(**_: Any) -> list[checks.CheckMessage]:
    """Check the default database when the development server starts, for which Django names no database."""
    return _check(connections[DEFAULT_DB_ALIAS]) if sys.argv[1:2] == ["runserver"] else []


def _check(connection: Any) -> list[checks.CheckMessage]:
    if not has_outbox(connection) or project.is_test_database(connection):
        return []
    try:
        problems = list(_problems(connection))
    except (Error, RelayError) as error:
        problems = [("W007", f"The outbox cannot be checked: {str(error).strip()}", "relay doctor")]
    if not any(code in ("W002", "W007") for code, _, _ in problems):
        problems += [
            ("W011", f"Celery's {problem}.", "relay doctor") for problem in senders.write_problems(connection.alias)
        ]
    option = "" if connection.alias == DEFAULT_DB_ALIAS else f" --database {connection.alias}"
    return [
        checks.Warning(text, hint=f"Run: python manage.py {command}{option}", obj=connection.alias, id=f"relay.{code}")
        for code, text, command in problems
    ]


def _problems(connection: Any) -> Iterator[tuple[str, str, str]]:
    """Yield each problem as its code, its text, and the arguments of `manage.py` that fix or explain it."""
    run = partial(query, connection)
    if run(statement("django/django/is_denied")):
        return
    migrations = missing(run, only_reads=True)
    is_missing = is_new(migrations)
    if senders.is_switched_off() and (is_missing or not run(statement("django/django/has_messages"))):
        return
    if is_missing:
        yield "W002", 'The schema "relay" is missing.', "migrate" if has_migrations() else "relay migrate"
        return
    if migrations:
        # After `migrate --fake`, Django has nothing left to apply.
        is_recorded = ("relay", str(migrations[-1])) in MigrationRecorder(connection).applied_migrations()
        yield "W002", 'The schema "relay" is older than this release.', "relay migrate" if is_recorded else "migrate"
        return
    if unfinished(run):
        yield "W002", 'The upgrade of the schema "relay" was interrupted.', "relay migrate"
    has_routes = bool(run(statement("admin/apply/configured_routes")))
    params = {"tasks": senders.routed_kinds(connection.alias)}
    if not has_routes:
        yield "W003", "The database has no routes, so messages wait in the outbox.", "relay apply"
    elif kinds := [kind for (kind,) in run(statement("django/django/unrouted_kinds"), params)]:
        names = ", ".join(map(repr, kinds))
        yield "W003", f"Messages of these kinds wait until you add a route for them: {names}.", "relay apply"
    if project.config_file() and configuration.is_readable():
        try:
            if configuration.differs(connection) and has_routes:
                yield "W004", f"The sinks and routes differ from those in {project.config_file()}.", "relay apply"
        except ConfigError as error:
            yield "W005", f"The configuration is invalid: {'; '.join(error.problems)}", "relay config check"
    if sinks := [name for (name,) in run(statement("django/django/unserved_sinks"))]:
        yield "W006", f"No running relay serves these sinks, so their messages wait: {', '.join(sinks)}.", "relay run"
