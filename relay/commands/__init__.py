"""The sub-commands' options and output, one module for each command or group. `relay.cli` imports them on demand.

Shared code is in `options.py`, `message_ids.py`, `output.py`, `examples.py`, `connection.py`, `adoptions.py` and
`dashboard_server.py`. Slow imports (psycopg, pydantic, rich) go inside functions, so that `--help` stays fast.
"""

from __future__ import annotations

import os
from collections import ChainMap
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from relay.runtime.terminal import shown

if TYPE_CHECKING:
    from relay.config.effective import Effective
    from relay.config.settings import BaseSettings, LogSettings, Settings


@dataclass
class Globals:
    """The options that every command has, and the loaders of its configuration. Passed by `@click.pass_obj`."""

    config: Path | None = None
    debug: bool = False
    as_json: bool = False
    document: dict[str, Any] | None = None
    """The command's result as a JSON object. It is printed when the command has ended, together with any error."""
    printed_list: bool = False
    """True once the command has begun to print a JSON list, so that no second document may follow."""
    warned: set[str] = field(default_factory=set)
    """The warnings about the configuration that were printed."""
    first_env: dict[str, str] | None = None
    """The environment at the first call of `usable`. A relay's jobs may add variables, but not change these."""

    def base(self, *, warn: bool = True) -> BaseSettings:
        """Load `[database]`, `[log]`, `[http]` and each sink's number of shards, for a command that needs no broker.

        Args:
            warn: print the warnings on standard error.

        Raises:
            ConfigError: lists every problem in that part.
        """
        # Imported here because loading pydantic and psycopg would slow `--help` down.
        from relay.config.load import load_base

        settings = load_base(self.config, os.environ)
        if warn:
            self._warn(settings)
        return settings

    def _warn(self, settings: BaseSettings) -> None:
        for warning in settings.sources.warnings:
            if warning not in self.warned:
                self.warned.add(warning)
                click.echo(f"Warning: {shown(warning)}", err=True)

    def start_logging(self, log: LogSettings, *, with_pid: bool = False) -> None:
        """Configure the logs of a command that runs until stopped. `--json` overrides `log.format`."""
        from relay.telemetry.logs import configure

        configure(log.model_copy(update={"format": "json"}) if self.as_json else log, with_pid=with_pid)

    def settings(self, *, brokers: bool = True, stored: bool = False) -> Settings:
        """Load the whole configuration, and print its warnings on standard error.

        Args:
            brokers: False allows the URLs and secrets of brokers to be missing; see `load`.
            stored: True for a command that writes the sinks to the database.

        Raises:
            ConfigError: lists every problem.
        """
        from relay.config.load import load

        settings = load(self.config, os.environ, brokers=brokers, stored=stored)
        self._warn(settings)
        return settings

    def effective(self) -> list[Effective]:
        """Load every setting in effect, with its origin. Raises `ConfigError` as `settings` does."""
        from relay.config.effective import load_effective

        return load_effective(self.config, os.environ)

    def usable(self, *, database_url: str | None = None) -> Settings:
        """Load the configuration without its routes, and without the sinks and adoptions that are invalid.

        The problems of the invalid parts are in `Settings.broken` and `Settings.broken_adoptions`.

        Args:
            database_url: replaces the configured URL.

        Raises:
            ConfigError: there is a problem outside the sinks and adoptions.
        """
        from relay.config.load import load_usable

        self.first_env = self.first_env or dict(os.environ)
        overrides = {} if database_url is None else {"RELAY_DATABASE_URL": database_url}
        return load_usable(self.config, ChainMap(overrides, self.first_env, os.environ))
