"""`relay dashboard`."""

import click

from relay.commands import Globals
from relay.commands.dashboard_server import dashboard_server
from relay.commands.output import print_json


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Log in JSON, overriding log.format.")
@click.pass_obj
def dashboard(options: Globals, as_json: bool) -> None:
    """Serve the dashboard until stopped. Its address and users are in the [dashboard] section."""
    settings = options.usable()
    options.start_logging(settings.log)
    dashboard_server(settings).run()
    if as_json:
        print_json({"stopped": True})
