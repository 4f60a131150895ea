"""The setting `outbox_database`, and the database that it names."""

import asyncio
import os
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import cache
from typing import Any, Final

from relay.celery.connections import DjangoConnection, PrivateConnection, SqlAlchemyConnection, add_connect_timeout
from relay.errors import ConfigError


def database_of(app: Any) -> Any:
    """Return the setting `outbox_database`, or Django's default alias. Raises `ConfigError` if there is neither."""
    database = app.conf.get("outbox_database")
    if database is not None and not is_alias(database):
        return database
    if uses_django():
        return database or "default"
    raise ConfigError(
        [
            "outbox_database: expected an Engine or a URL of SQLAlchemy, or with Django an alias. "
            "Tasks outside a transaction are written there"
        ]
    )


def uses_django() -> bool:
    conf = sys.modules.get("django.conf")
    return bool(os.environ.get("DJANGO_SETTINGS_MODULE") or (conf and conf.settings.configured))


def is_alias(database: Any) -> bool:
    return isinstance(database, str) and "://" not in database


def database_for(setting: Any) -> Database | None:
    """Return the database of an alias, a URL or an engine. Return None for a connection, which tests may pass.

    Raises:
        ConfigError: that database cannot have an outbox.
    """
    if is_alias(setting):
        return _DjangoDatabase(setting)
    if hasattr(setting, "execute") and not hasattr(setting, "pool"):
        return None
    return _sqlalchemy_database(getattr(setting, "sync_engine", setting))


class Database(ABC):
    """A source of connections for the pool."""

    identity: object
    """A value that is equal for sources whose connections are interchangeable."""
    hosts: int
    """The number of hosts that the driver may try."""

    @abstractmethod
    def connection(self) -> PrivateConnection:
        """Return a connection for this thread. It is not open yet."""

    def host(self, serve: Callable[[], None]) -> None:
        """Run the function that uses the connections of this thread."""
        serve()


class _DjangoDatabase(Database):
    def __init__(self, alias: str) -> None:
        from django.db import connections

        if alias not in connections:
            raise ConfigError([f'outbox_database: expected an alias in DATABASES, got "{alias}"'])
        self._template = template = connections[alias]
        if template.vendor != "postgresql":
            raise _unsupported(template.vendor)
        # A test runner changes these settings.
        self.identity = alias, *(str(template.settings_dict[name]) for name in ("NAME", "HOST", "PORT", "USER"))
        self.hosts = str(template.settings_dict["HOST"]).count(",") + 1

    def connection(self) -> PrivateConnection:
        return DjangoConnection(self._template)


class _SqlAlchemyDatabase(Database):
    def __init__(self, setting: Any) -> None:
        from sqlalchemy.engine import make_url

        self._engine = engine = setting if hasattr(setting, "pool") else None
        url = make_url(setting) if engine is None else engine.url
        dialect = url.get_dialect()
        if dialect.name != "postgresql" or dialect.driver not in ("psycopg", "psycopg2", "asyncpg"):
            raise _unsupported(f"{dialect.name}+{dialect.driver}")
        self.identity = setting
        self.hosts = ",".join(url.normalized_query.get("host", [url.host or ""])).count(",") + 1
        self._url = url.set(drivername=f"postgresql+{dialect.driver}")
        self._is_async = dialect.driver == "asyncpg" or (engine is not None and engine.dialect.is_async)

    def connection(self) -> PrivateConnection:
        from sqlalchemy import create_engine

        engine = self._engine or create_engine(self._url)
        add_connect_timeout(engine.dialect)
        return SqlAlchemyConnection(engine)

    def host(self, serve: Callable[[], None]) -> None:
        if not self._is_async:
            return serve()
        from sqlalchemy.util import greenlet_spawn

        return asyncio.run(greenlet_spawn(serve))


_sqlalchemy_database: Final = cache(_SqlAlchemyDatabase)


def _unsupported(actual: str) -> ConfigError:
    expected = "PostgreSQL with psycopg, psycopg2 or asyncpg"
    return ConfigError(
        [f"outbox_database: expected {expected}, got {actual}. To disable it, set outbox_enabled = False"]
    )
