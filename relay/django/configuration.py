"""Reads and applies a project's `relay.toml`.

If the relay is installed in a separate environment, its command runs as a subprocess. Otherwise this process does the
work.
"""

import json
import subprocess
from contextlib import closing
from functools import partial
from typing import Any, Final

from relay.django import project
from relay.django.schema import query
from relay.errors import ConfigError, RelayError, UsageError

TIMEOUT_S: Final = 60
"""Seconds that a check or a test run waits for a command of the relay."""


def is_readable() -> bool:
    """Return whether the functions below can be used. An application that only writes need not install the relay."""
    if not project.named_command():
        return project.can_load_configuration()
    try:
        return bool(project.command())
    except UsageError:  # The same settings serve machines without the relay, such as those that run the tests.
        return False


def differs(connection: Any) -> bool:
    """Return whether `relay apply` would change the sinks or routes. Raises `ConfigError` for a wrong configuration."""
    if project.named_command():
        return bool(_run_json_command(connection, "apply", "--dry-run", "--drain", "1s")["changes"])
    from relay.admin.apply_plan import difference

    return bool(difference(partial(query, connection), project.load_configuration(connection)))


def apply(connection: Any) -> None:
    """Write the sinks and routes into a test database. Raises `ConfigError` for a wrong configuration."""
    if project.named_command():
        _run_json_command(connection, "apply", "--yes")
        return
    from relay.admin import apply as work
    from relay.database.connection import Database

    settings = project.load_configuration(connection)
    if settings.sinks:
        with closing(Database(settings.database_url, name="relay apply", brief=True)) as database:
            work.apply(database, settings)


def sinks(connection: Any) -> dict[str, dict[str, Any]]:
    """Return the keys of each sink by its name. Raises `ConfigError` also if a broker's variable is not set here."""
    if project.named_command():
        values = {entry["key"]: entry["value"] for entry in _run_json_command(connection, "config", "show")}
    else:
        from relay.config.effective import load_effective

        values = {
            entry.key: entry.value for entry in load_effective(None, project.environment(connection, override=True))
        }
    keys_by_sink: dict[str, dict[str, Any]] = {}
    for path, value in values.items():
        section, *names = path.split(".")
        if section == "sinks" and len(names) == 2:
            keys_by_sink.setdefault(names[0], {})[names[1]] = value
    return keys_by_sink


def run_command(
    words: list[str], env: dict[str, str], timeout: float | None = None
) -> subprocess.CompletedProcess[str]:
    """Run the command of the relay's own environment, and capture its output. Raises `UsageError` if there is none."""
    argv = [project.command(), *words]
    return subprocess.run(
        argv, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout, check=False
    )


def _run_json_command(connection: Any, *words: str) -> Any:
    """Return the JSON document of a command, or raise its error."""
    env = {**project.environment(connection, override=True), "OUTBOX_RELAY_DJANGO_TRIAL": "1"}
    try:
        process = run_command([*words, "--json"], env, TIMEOUT_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RelayError(f"relay {words[0]} did not run: {error}") from error
    try:
        document = json.loads(process.stdout)
    except ValueError:
        raise RelayError(
            f"expected JSON from {project.named_command()}, got: {process.stderr.strip()[-500:]}"
        ) from None
    if process.returncode == UsageError.exit_code:
        raise ConfigError(document["error"]["problems"])
    if process.returncode:
        raise RelayError(document["error"]["message"])
    return document
