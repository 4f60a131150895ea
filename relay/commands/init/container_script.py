"""Sets a container's bridge up for the commands that precede `relay run`, as in `relay apply && relay run`."""

from __future__ import annotations

import os
import re
import sys
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import Final

import click

from relay.commands import Globals
from relay.commands.init import container
from relay.commands.init.table import set_up_table
from relay.commands.output import print_notice
from relay.errors import ConfigError, RelayError

_CONFIG_OF_RUN: Final = re.compile(r"""relay run\b[^&;|\n]*?--config[ =]+((?:"[^"]*"|'[^']*'|[^\s&;|)])+)""")
"""Matches `relay run` in a shell script, up to the value of its option --config."""


def set_up_if_new(options: Globals) -> None:
    """Set the bridge up if nothing is configured yet, so that `relay apply` does not apply an empty configuration."""
    if container.variable("TABLE") and container.has_consent() and not _is_configured(options):
        options.before_loading = None
        _set_up(options, may_wait=True)


def try_setup(options: Globals, command: str, script: str) -> None:
    """Set the bridge up as `relay run` will. A failure is only a warning, as the script may remove its cause."""
    if not (container.has_consent() and _needs_bridge(options, command) and _has_relays_file(options, script)):
        return
    try:
        _set_up(options, may_wait=False)
    except RelayError as error:
        print_notice(f"Warning: the bridge is not set up yet: {error}")


def _needs_bridge(options: Globals, command: str) -> bool:
    """Return whether the command needs the setup. Otherwise the script may still change the file or the table."""
    from relay.config.sources import config_file, requires_file

    if command in ("init", "run"):
        return False
    needs_schema = command not in ("config", "migrate") or click.get_current_context().params.get("check")
    lacks_file = requires_file(options.config, os.environ) and not config_file(options.config, os.environ).exists()
    return bool(needs_schema) or lacks_file


def _has_relays_file(options: Globals, script: str) -> bool:
    """Return whether the command reads the same configuration file as the script's `relay run`."""
    from relay.config.sources import config_file, requires_file

    script = script.replace("\\\n", "").replace("$(pwd)", "${PWD}")
    path = None
    if option := _CONFIG_OF_RUN.search(script):
        text = os.path.expandvars(re.sub("[\"']", "", option[1]))
        if "$" not in text:
            path = Path(text)
        elif not requires_file(options.config, os.environ):
            # Only the shell knows this path. Unless the default file has been named too, it is probably another one.
            return False
    return config_file(options.config, os.environ).resolve() == config_file(path, os.environ).resolve()


def _is_configured(options: Globals) -> bool:
    """Return whether the configuration file exists, or the environment supplies a configuration instead."""
    from relay.config.load import load_base
    from relay.config.sources import TEXT_VARIABLE, config_file

    if config_file(options.config, os.environ).exists() or os.environ.get(TEXT_VARIABLE, "").strip():
        return True
    with suppress(ConfigError):
        return bool(load_base(options.config, os.environ).shards)
    return False


def _set_up(options: Globals, *, may_wait: bool) -> None:
    from relay.commands.init.setup import set_up_for_delivery

    # The script may read the output of the command itself.
    own_options = Globals(config=options.config, debug=options.debug)
    with redirect_stdout(sys.stderr):
        container.apply_variables(own_options, set_up_table, has_consent=True, may_wait=may_wait)
        set_up_for_delivery(own_options, print_notice)
