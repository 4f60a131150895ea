"""`relay init`."""

from __future__ import annotations

import json
import os
from importlib import resources

import click

from relay.commands import Globals
from relay.commands.output import print_result
from relay.errors import UsageError

NEXT_STEPS = """\
Wrote {file}. Next:
  1. edit it: database, sinks, routes    check with: relay config check
  2. relay migrate                       creates or upgrades the schema "relay"
  3. relay apply                         writes sinks and routes into the database
  4. relay run                           delivers"""


@click.command()
@click.option("--jobs", multiple=True, metavar="MODULE", help="Run the Python jobs of this module; may be repeated.")
@click.option("--url", metavar="URL", help="Write this URL of the database into the file.")
@click.option("--apply", "applies", is_flag=True, help="Then run `relay migrate` and `relay apply`.")
@click.option("--force", is_flag=True, help="Overwrite the file if there is one.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_context
def init(
    context: click.Context, jobs: tuple[str, ...], url: str | None, applies: bool, force: bool, as_json: bool
) -> None:
    """Write a commented relay.toml, and print the next steps. Without --jobs, it delivers to Redis Streams."""
    from relay.commands.apply import apply
    from relay.commands.migrate import migrate
    from relay.config.sources import config_file

    options: Globals = context.obj
    file, starter = config_file(options.config, os.environ), _starter(jobs, url)
    try:
        with file.open("w" if force else "x", encoding="utf-8") as target:
            target.write(starter)
    except FileExistsError as error:
        raise UsageError(f"{file}: the file exists already: --force overwrites it") from error
    except OSError as error:
        raise UsageError(f"{file}: cannot write the file: {error.strerror}") from error
    if applies:
        context.invoke(migrate, as_json=as_json)
        context.invoke(apply, as_json=as_json)
    text = f"Wrote and applied {file}. Next: relay run" if applies else NEXT_STEPS.format(file=file)
    print_result(text, {"file": file}, as_json=as_json)


def _starter(jobs: tuple[str, ...], url: str | None) -> str:
    # A shell completes the module's file, and not its name.
    modules = [name.removeprefix("./").removesuffix(".py").rstrip("/").replace("/", ".") for name in jobs]
    for given, module in zip(jobs, modules, strict=True):
        if not all(part.isidentifier() for part in module.split(".")):
            raise UsageError(f'--jobs: expected a module as Python imports it, such as shop.jobs, got "{given}"')
    text = resources.files("relay.config").joinpath("starter_jobs.toml" if jobs else "starter.toml").read_text("utf-8")
    text = text.replace('["shop.jobs"]', json.dumps(modules, ensure_ascii=False))
    if jobs and url is None and os.environ.get("RELAY_DATABASE_URL"):
        # A made-up URL would hide the mistake wherever the variable is missing.
        text = text.replace("\n[database]\n", "\n#[database]\n").replace("\nurl = ", "\n#url = ")
    return text if url is None else text.replace('"postgresql://localhost/app"', json.dumps(url, ensure_ascii=False))
