"""Sets a container's bridge up for the commands that precede `relay run`, as in `relay apply && relay run`."""

from __future__ import annotations

import os
import sys
from contextlib import redirect_stdout

from relay.commands import Globals, container
from relay.commands.init_table import set_up_table
from relay.commands.output import print_notice
from relay.errors import RelayError


def set_up_if_new(options: Globals) -> None:
    """Set the bridge up if its file is missing, so that `relay apply` does not apply an empty configuration."""
    from relay.config.sources import config_file

    if container.variable("TABLE") and container.has_consent() and not config_file(options.config, os.environ).exists():
        _set_up(options)


def try_setup(options: Globals) -> None:
    """Set the bridge up as `relay run` will. A failure is only a warning, as the script may remove its cause."""
    if not container.has_consent():
        return
    try:
        _set_up(options)
    except RelayError as error:
        print_notice(f"Warning: the bridge is not set up yet: {error}")


def _set_up(options: Globals) -> None:
    from relay.commands.setup import set_up_for_delivery

    # The script may read the output of the command itself.
    own_options = Globals(config=options.config, debug=options.debug)
    with redirect_stdout(sys.stderr):
        container.apply_variables(own_options, set_up_table, has_consent=True)
        set_up_for_delivery(own_options, print_notice)
