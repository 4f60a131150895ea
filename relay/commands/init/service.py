"""Reads `relay init --service`, or asks whether the new configuration is that of another service."""

import sys
from collections.abc import Collection, Sequence
from contextlib import closing
from typing import Final

import click

from relay.adopt.bridge.service import read_all_owners
from relay.commands.connection import open_database
from relay.commands.init.console import fitted
from relay.commands.output import print_notice
from relay.config.interpolation import unquoted
from relay.config.settings import BaseSettings
from relay.config.types import NAME, SERVICE_FORM
from relay.database.connection import Database
from relay.errors import UsageError

MAX_NAMED: Final = 5


def parse_service(text: str | None) -> str | None:
    """Return the name in the option `--service`. Raises `UsageError` if it is invalid."""
    if text is None:
        return None
    name = unquoted(text.strip())
    if not NAME.fullmatch(name):
        raise UsageError(f'--service: expected {SERVICE_FORM}, got "{text}"')
    return name


def ask_for_service(database: Database, other_names: Sequence[str]) -> str | None:
    """Return the name that the user gives to the file's service, or None to go on without one."""
    listed_names = ", ".join(other_names[:MAX_NAMED])
    introduction = (
        f"This database already has a configuration, with: {listed_names}. If that is yours, press Ctrl-C, and use its "
        "file with --config FILE. A separate service gets a name, and then only changes what is its own."
    )
    print_notice(fitted([introduction], sys.stderr))
    if not click.confirm("Is this a separate service?", err=True):
        return None
    used_names = set(read_all_owners(database).values())
    name = _ask_for_name()
    while problem := _name_problem(name, used_names):
        print_notice(problem)
        name = _ask_for_name()
    return name


def ask_for_service_of_starter(settings: BaseSettings) -> str | None:
    """Ask as `ask_for_service` does, if the database has sinks that applying the new file would remove."""
    with closing(open_database(settings, name="relay setup")) as database:
        owners = read_all_owners(database)
        other_sinks = [name for type_, name in owners if type_ == "sink" and name not in settings.sink_names]
        return ask_for_service(database, sorted(other_sinks)) if other_sinks else None


def _ask_for_name() -> str:
    return unquoted(click.prompt("Its name, such as billing:", prompt_suffix="\n> ", err=True).strip())


def _name_problem(name: str, used_names: Collection[str | None]) -> str | None:
    if not NAME.fullmatch(name):
        return f"Expected {SERVICE_FORM}."
    if name in used_names:
        return f'The service "{name}" exists, and each service has only one file. Choose another name.'
    return None
