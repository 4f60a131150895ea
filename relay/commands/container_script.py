"""Sets a container's bridge up for the commands that precede `relay run`, as in `relay apply && relay run`."""

from __future__ import annotations

import os
import sys
from contextlib import redirect_stdout, suppress

import click

from relay.commands import Globals, container
from relay.commands.init_table import set_up_table
from relay.commands.output import print_notice
from relay.errors import ConfigError, RelayError


def set_up_if_new(options: Globals) -> None:
    """Set the bridge up if nothing is configured yet, so that `relay apply` does not apply an empty configuration."""
    if container.variable("TABLE") and container.has_consent() and not _is_configured(options):
        options.before_loading = None
        _set_up(options, may_wait=True)


def try_setup(options: Globals, command: str) -> None:
    """Set the bridge up as `relay run` will. A failure is only a warning, as the script may remove its cause."""
    if not (container.has_consent() and _needs_bridge(options, command)):
        return
    try:
        _set_up(options, may_wait=False)
    except RelayError as error:
        print_notice(f"Warning: the bridge is not set up yet: {error}")


def _needs_bridge(options: Globals, command: str) -> bool:
    """Return whether the command needs the setup. Otherwise the script may still change the file or the table."""
    from relay.config.sources import config_file, requires_file

    file = config_file(options.config, os.environ)
    is_other_file = file.resolve() != config_file(None, os.environ).resolve()
    if command in ("init", "run") or is_other_file:
        return False
    needs_schema = command not in ("config", "migrate") or click.get_current_context().params.get("check")
    lacks_file = requires_file(options.config, os.environ) and not file.exists()
    return bool(needs_schema) or lacks_file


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
    from relay.commands.setup import set_up_for_delivery

    # The script may read the output of the command itself.
    own_options = Globals(config=options.config, debug=options.debug)
    with redirect_stdout(sys.stderr):
        container.apply_variables(own_options, set_up_table, has_consent=True, may_wait=may_wait)
        set_up_for_delivery(own_options, print_notice)
