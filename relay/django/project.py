"""Reads the relay's databases, configuration file and command from a project's settings."""

from __future__ import annotations

import json
import os
import shutil
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode

from django.conf import settings
from django.db.backends.base.creation import TEST_DATABASE_PREFIX

from relay.__main__ import LIBRARIES
from relay.basics.private_api import private_api
from relay.config.interpolation import variable_text
from relay.errors import UsageError

if TYPE_CHECKING:
    from relay.config.settings import Settings

URL_VARIABLES: Final = frozenset({"RELAY_DATABASE", "RELAY_DATABASE_URL", "RELAY_DATABASE__URL"})
"""The variables that can name the relay's database."""
COMMAND: Final = "OUTBOX_RELAY_COMMAND"
"""The variable or setting with the path of `relay` in the relay's own environment."""
_DRIVER_PARAMETERS: Final = frozenset({"autocommit", "client_encoding", "prepare_threshold"})
"""The connection parameters with plain values that are meant only for Django's driver."""


def is_test_database(connection: Any) -> bool:
    """Return whether Django's test runner or pytest-django has pointed this connection at a test database."""
    # Both runners call `setup_test_environment`, which changes only private state. The database's name is not enough,
    # because a real database could have the same prefix.
    utils = sys.modules.get("django.test.utils")
    with private_api("django"):
        # Another thread may still be importing that module.
        state = utils._TestState if utils and hasattr(utils, "setup_test_environment") else None
    prefix = connection.settings_dict["TEST"]["NAME"] or TEST_DATABASE_PREFIX
    return hasattr(state, "saved_data") and str(connection.settings_dict["NAME"]).startswith(prefix)


def config_file() -> Path | None:
    """Return the relay's configuration file, or None if the project has none.

    The path comes from the environment variable `RELAY_CONFIG`, or else from the setting of that name. The default is
    `relay.toml` in `BASE_DIR` or in the current folder.
    """
    if setting := variable_text(os.environ, "RELAY_CONFIG") or getattr(settings, "RELAY_CONFIG", None):
        return Path(setting)
    default_paths = [Path(getattr(settings, "BASE_DIR", "."), "relay.toml"), Path("relay.toml")]
    return next(filter(Path.exists, default_paths), None)


def named_command() -> str | None:
    """Return the value of `COMMAND`, or None if the relay has no environment of its own.

    The PATH is not searched by default, because another program named `relay` would get the database's password.
    """
    setting = os.environ.get(COMMAND) or getattr(settings, COMMAND, None)
    return str(setting) if setting else None


def command() -> str:
    """Return the path of the program that `COMMAND` names, or raise `UsageError`."""
    if (path := shutil.which(os.path.expanduser(named_command() or ""))) is None:
        raise UsageError(f'{COMMAND}: expected the path of the program "relay", got "{named_command()}"')
    return path


def database_url(connection: Any) -> str:
    """Return the libpq URL of one of Django's connections, with its password and its `OPTIONS`.

    Raises:
        UsageError: the database is not PostgreSQL.
    """
    if connection.vendor != "postgresql":
        raise UsageError(f'DATABASES["{connection.alias}"]: expected PostgreSQL, got {connection.vendor}')
    # Leave out objects such as `cursor_factory`, which only the driver understands. psycopg2 accepts `database` for
    # libpq's `dbname`.
    parameters = {
        "dbname" if key == "database" else key: str(value)
        for key, value in connection.get_connection_params().items()
        if key not in _DRIVER_PARAMETERS and isinstance(value, str | int | float | os.PathLike)
    }
    if role := connection.settings_dict["OPTIONS"].get("assume_role"):
        escaped = role.replace("\\", "\\\\").replace(" ", "\\ ")
        parameters["options"] = f"{parameters.get('options', '')} -c role={escaped}".strip()
    user, password, name = (quote(parameters.pop(key, ""), safe="") for key in ("user", "password", "dbname"))
    if password:
        login = f"{user}:{password}@"
    elif user:
        login = f"{user}@"
    else:
        login = ""
    return f"postgresql://{login}/{name}?{urlencode(parameters, quote_via=quote)}".removesuffix("?")


def environment(connection: Any, *, override: bool = False) -> dict[str, str]:
    """Return this process's environment, with the variables that lead a relay command to the connection's database.

    An existing variable that names a database takes precedence, unless `override` is true. For a test database, the
    keys of `[database]` and their variables are ignored, because they describe a real database.

    Raises:
        UsageError: the database is not PostgreSQL.
    """
    env = dict(os.environ)
    if named_command():  # The application's packages must not replace those of the relay's own environment.
        env = {name: value for name, value in env.items() if name not in ("PYTHONPATH", "PYTHONHOME")}
    if file := config_file():
        env["RELAY_CONFIG"] = str(file)
    if is_test_database(connection):
        other_variables = {name: value for name, value in env.items() if not name.startswith("RELAY_DATABASE")}
        return {**other_variables, "RELAY_DATABASE": json.dumps({"url": database_url(connection)})}
    if override or not any(map(env.get, URL_VARIABLES)):
        other_variables = {name: value for name, value in env.items() if name not in URL_VARIABLES}
        return {**other_variables, "RELAY_DATABASE_URL": database_url(connection)}
    return env


def load_configuration(connection: Any) -> Settings:
    """Return the configuration as `relay apply` reads it, without the URLs and secrets of brokers.

    Raises:
        ConfigError: lists every problem.
    """
    from relay.config.load import load

    return load(None, environment(connection, override=True), brokers=False)


def can_load_configuration() -> bool:
    """Return whether the extra `relay` is installed. An application that only writes does not need it."""
    return all(map(find_spec, LIBRARIES))
