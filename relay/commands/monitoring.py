"""`relay monitoring`."""

from importlib.resources import files
from typing import Final

import click

from relay.commands.output import print_text

FILES: Final = {"alerts": "alerts.yml", "grafana": "grafana.json"}


@click.command()
@click.argument("what", type=click.Choice(list(FILES)))
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def monitoring(what: str, as_json: bool) -> None:
    """Print the alert rules for Prometheus (alerts), or the dashboard for Grafana (grafana)."""
    text = (files("relay.telemetry") / "monitoring" / FILES[what]).read_text(encoding="utf-8")
    print_text("text", text, as_json=as_json)
