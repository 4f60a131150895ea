"""`relay config check`, `relay config show` and `relay config schema`."""

import json
from importlib import resources
from typing import Any

import click

from relay.commands import Globals
from relay.commands.output import print_notice, print_result, print_text
from relay.errors import CheckFailed
from relay.runtime.terminal import print_table


@click.group()
def config() -> None:
    """Check or show the configuration."""


@config.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def check(options: Globals, as_json: bool) -> None:
    """Check the configuration, and print "ok" if it is valid.

    If the configuration is invalid, the command lists all problems and exits with code 2. It exits with code 3 if the
    routes' shares do not cover all traffic, so that some messages would reach no sink. A job that would run twice
    makes the configuration invalid. Other jobs and schedules that would not run as written cause only warnings.
    """
    from relay.config.settings import share_gaps
    from relay.python_jobs.interface import check_runs_once, describe, examine_jobs

    settings = options.settings()
    check_runs_once(settings)
    advice = [describe(finding) for finding in examine_jobs(settings)]
    for line in advice:
        print_notice(f"Warning: {line}")
    if gaps := share_gaps(settings.routes):
        raise CheckFailed("\n".join(gaps))
    print_result("ok", {"ok": True, "warnings": [*settings.sources.warnings, *advice]}, as_json=as_json)


@config.command()
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list of key, value, origin.")
@click.pass_obj
def show(options: Globals, as_json: bool) -> None:
    """Show every setting in effect and its origin. Secrets are masked."""
    settings = options.effective()
    if as_json:
        click.echo(json.dumps([setting._asdict() for setting in settings], indent=2, ensure_ascii=False, default=str))
        return
    print_table(("KEY", "VALUE", "ORIGIN"), [(key, _text(value), origin) for key, value, origin in settings])


@config.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def schema(as_json: bool) -> None:
    """Print the JSON Schema of relay.toml, for editors.

    Save it next to relay.toml, and make "#:schema ./relay.schema.json" the first line of relay.toml.
    """
    text = resources.files("relay.config").joinpath("relay.schema.json").read_text(encoding="utf-8")
    print_text("text", text, as_json=as_json)


def _text(value: Any) -> str:
    if isinstance(value, str):
        return value
    return "" if value is None else json.dumps(value, ensure_ascii=False, default=str)
