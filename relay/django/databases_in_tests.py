"""Prepares Django's test databases: they get the schema, the sinks and the routes, and a flush empties their outbox."""

from functools import partial
from typing import Any

from django.db import connections

from relay.basics.statements import statement
from relay.django import configuration, project, schema
from relay.write.connections import has_outbox


def prepare(using: str, plan: Any = None, **_: Any) -> None:
    """Receive `post_migrate`. Give a test database an empty outbox, with the configured sinks and routes.

    Django copies that database for parallel tests. A flush sends the signal too, without a `plan`.

    Raises:
        ConfigError: the relay's configuration is invalid.
    """
    connection = connections[using]
    if plan is None or not project.is_test_database(connection) or not has_outbox(connection):
        return
    schema.upgrade(connection)  # Tests may run without migrations.
    with connection.cursor() as cursor:
        cursor.execute(statement("django/django/flush"))
    if configuration.is_readable():
        configuration.apply(connection)


def extend_flush(connection: Any, **_: Any) -> None:
    """Receive `connection_created`. Make every flush of a test database empty the outbox too.

    The signal after a flush is not enough, because tests with `serialized_rollback` or `available_apps` suppress it.
    """
    if project.is_test_database(connection) and has_outbox(connection):
        connection.ops.execute_sql_flush = partial(_flush, connection.ops)


def _flush(operations: Any, statements: list[str]) -> None:
    type(operations).execute_sql_flush(operations, [*statements, statement("django/django/flush")])
