"""`manage.py relay …`: any relay command, with the database of `settings.DATABASES`."""

import os
import sys
from argparse import REMAINDER, ArgumentParser
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from relay.__main__ import main
from relay.basics.installation import install_command
from relay.django import configuration, project
from relay.errors import UsageError
from relay.write.connections import django_alias


class Command(BaseCommand):
    help = 'Run a command of the outbox relay on the project\'s database. "manage.py relay --help" lists the commands.'
    requires_system_checks = ()

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument(
            "--database", choices=tuple(connections), help="The alias in DATABASES. Default: the one with the outbox."
        )
        parser.add_argument("args", nargs=REMAINDER, metavar="COMMAND", help="The command, with its arguments.")

    def run_from_argv(self, argv: list[str]) -> None:
        """Run the command from a shell. Its arguments, output and exit code are those of `relay`, also for `--help`."""
        parser = ArgumentParser(prog="manage.py relay", add_help=False, allow_abbrev=False)
        parser.add_argument("--database", choices=tuple(connections))
        for django_option in ("--settings", "--pythonpath"):
            parser.add_argument(django_option)
        options, words = parser.parse_known_args(argv[2:])
        try:
            env = _environment(options.database)
        except CommandError as error:
            parser.exit(error.returncode, f"Error: {error}\n")
        _disconnect()
        if project.named_command():
            sys.stdout.flush()
            program = project.command()
            try:
                # The relay takes this process's place, so it gets the signals, and Django's memory is freed.
                os.execve(program, [program, *words], env)  # noqa: S606
            except OSError as error:
                parser.exit(UsageError.exit_code, f"Error: {project.COMMAND}: cannot run {program}: {error.strerror}\n")
        # A local sink's child processes must find the project, wherever manage.py has found it.
        _set_environment({**env, "OUTBOX_RELAY_DJANGO_PATH": os.pathsep.join(sys.path)})
        sys.argv[1:] = words
        main()

    def handle(self, *words: str, **options: Any) -> None:
        """Run the command for `call_command`. An exit code other than 0 raises `CommandError`."""
        env = _environment(options["database"])
        with redirect_stdout(options.get("stdout") or sys.stdout), redirect_stderr(options.get("stderr") or sys.stderr):
            code = _run(list(words), env)
        if code:
            raise CommandError(f"relay ended with exit code {code}", returncode=code)


def _disconnect() -> None:
    """Close the connections that the apps opened at start-up, so that `relay run --processes` does not fork them."""
    for connection in connections.all(initialized_only=True):
        connection.close()
        if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
            connection.close_pool()


def _run(words: list[str], env: dict[str, str]) -> int | str | None:
    """Run a command to its end, and return its exit code."""
    if project.named_command():
        process = configuration.run_command(words, env)
        sys.stdout.write(process.stdout)
        sys.stderr.write(process.stderr)
        return process.returncode
    from relay import cli

    try:
        with _temporary_environment(env):
            cli.main(words)
    except SystemExit as end:
        return end.code


def _environment(alias: str | None) -> dict[str, str]:
    try:
        if project.named_command():
            project.command()
        elif not project.can_load_configuration():
            raise CommandError(
                f"the relay's commands are not installed. Install the relay in an environment of its own, and set "
                f"{project.COMMAND} to its bin/relay. Or, if this project may change to psycopg 3, "
                f"run: {install_command('relay')}"
            )
        return project.environment(connections[alias or django_alias()], override=alias is not None)
    except UsageError as error:
        raise CommandError(str(error), returncode=error.exit_code) from error


def _set_environment(env: Mapping[str, str]) -> None:
    for name in os.environ.keys() - env.keys():
        del os.environ[name]
    os.environ.update(env)


@contextmanager
def _temporary_environment(env: Mapping[str, str]) -> Iterator[None]:
    saved_env = dict(os.environ)
    _set_environment(env)
    try:
        yield
    finally:
        _set_environment(saved_env)
