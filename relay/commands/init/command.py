"""`relay init`."""

import json
import os
import sys
from contextlib import nullcontext
from importlib import resources
from pathlib import Path
from typing import Any

import click

from relay.commands import Globals
from relay.commands.init import container
from relay.commands.init.table import set_up_table
from relay.commands.options import single_option
from relay.commands.output import print_result
from relay.errors import UsageError

NEXT_STEPS = """\
Wrote {file}. Next:
  1. edit it: database, sinks, routes    check with: relay config check
  2. relay migrate                       creates or upgrades the schema "relay"
  3. relay apply                         writes sinks and routes into the database
  4. relay run                           delivers"""


@click.command()
@click.option("--table", metavar="TABLE", help="Bridge this table to a broker, or migrate off a job library's table.")
@click.option(
    "--migrate", "migrates", is_flag=True, help="Migrate gradually off a custom table instead of bridging it."
)
@click.option("--sidekiq", metavar="URL", help="Send the table's rows to Sidekiq, through this Redis server.")
@click.option("--kafka", metavar="HOST:PORT", help="Send the table's rows to Kafka, through these bootstrap servers.")
@click.option("--celery", metavar="URL", help="Send the table's rows to Celery, through this Redis server.")
@single_option("--sink", metavar="NAME", help="Send the table's rows to a configured sink of any type.")
@single_option("--where", metavar="SQL", help="Which rows are sent, as in: sent_at is null order by id")
@single_option("--done", metavar="SQL", help="What happens to a sent row: delete, or as in: sent_at = now()")
@click.option(
    "--send", multiple=True, metavar="SQL", help="What the consumer receives, as in: topic = 'orders', key = id"
)
@click.option(
    "--set",
    "answers",
    multiple=True,
    metavar="NAME=VALUE",
    help="Override a setting of the bridge. For a setting of its sink, use sink.NAME=VALUE.",
)
@click.option(
    "--accept", multiple=True, metavar="NAMES", help="Confirm these facts, guesses or findings, separated by commas."
)
@click.option("--yes", is_flag=True, help="Install the bridge without asking. Open questions still need answers.")
@click.option("--dry-run", is_flag=True, help="Only show what --table would do.")
@click.option("--no-payload", is_flag=True, help="Mask the values of the example row.")
@click.option("--jobs", multiple=True, metavar="MODULE", help="Run the Python jobs of this module; may be repeated.")
@single_option("--service", metavar="NAME", help="Name the file's service, to share the database with other services.")
@click.option("--url", metavar="URL", help="Write this database URL into the file.")
@click.option("--apply", "applies", is_flag=True, help="Then run `relay migrate` and `relay apply`.")
@click.option("--force", is_flag=True, help="Overwrite the file if there is one.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_context
def init(
    context: click.Context,
    /,
    table: str | None,
    jobs: tuple[str, ...],
    service: str | None,
    url: str | None,
    applies: bool,
    force: bool,
    as_json: bool,
    **bridge_options: Any,
) -> None:
    """Bridge an existing table to a broker, or write a commented relay.toml.

    With --table, the command proposes which rows are sent, what happens to a sent row, and what the consumer receives.
    You confirm each fact, or replace it with your poller's SQL. It then adds the bridge to relay.toml, and prepares the
    database. It sends nothing. Repeat it to change an answer. See: relay docs bridge

    For the table of a job library, or with --migrate, it prepares a gradual migration that starts at 0%. See:
    relay docs migrating/tutorial

    Without --table or --jobs, the command writes a configuration that delivers relay.outbox to Redis Streams.
    """
    from relay.commands.init.service import parse_service

    service = parse_service(service)
    applies_variables = False
    if table is None and container.variable("TABLE") and not jobs:
        applies_variables = not any(value for name, value in bridge_options.items() if name not in ("yes", "accept"))
        bridge_options = {
            **container.init_options(),
            **{name: value for name, value in bridge_options.items() if value},
        }
        table = bridge_options.pop("table")
        if not bridge_options.get("dry_run"):
            container.check_volume(context.obj, has_consent=bridge_options.get("yes", False))
    if table is not None:
        if jobs or applies:
            raise UsageError("expected --table without --jobs and --apply; to install without asking, pass --yes")
        reporting = container.reporting_changes(context.obj) if applies_variables else nullcontext()
        with reporting:
            set_up_table(context.obj, table, url, force, service=service, **bridge_options)
        if applies_variables:
            container.record_variables(context.obj)
        return
    if any(bridge_options.values()):
        raise UsageError("expected --table with the options of a bridge")
    from relay.commands.apply import apply
    from relay.commands.migrate import migrate
    from relay.config.sources import config_file

    options: Globals = context.obj
    file = config_file(options.config, os.environ)
    starter = _starter(jobs, url)
    _write(file, starter, service, overwrite=force)
    if applies and not service and sys.stdin.isatty():
        _offer_service(options, file, starter)
    if applies:
        context.invoke(migrate, as_json=as_json)
        context.invoke(apply, as_json=as_json)
    text = f"Wrote and applied {file}. Next: relay run" if applies else NEXT_STEPS.format(file=file)
    print_result(text, {"file": file}, as_json=as_json)


def _write(file: Path, starter: str, service: str | None, *, overwrite: bool) -> None:
    from relay.adopt.bridge.config_file import with_service

    try:
        with file.open("w" if overwrite else "x", encoding="utf-8") as target:
            target.write(with_service(starter, service))
    except FileExistsError as error:
        raise UsageError(f"{file}: the file exists already: --force overwrites it") from error
    except OSError as error:
        raise UsageError(f"{file}: cannot write the file: {error.strerror}") from error


def _offer_service(options: Globals, file: Path, starter: str) -> None:
    from relay.commands.init.service import ask_for_service_of_starter

    settings = options.base()
    if settings.service:
        return
    if service := ask_for_service_of_starter(settings):
        _write(file, starter, service, overwrite=True)


def _starter(jobs: tuple[str, ...], url: str | None) -> str:
    # Accept file paths too, because shell completion produces a path instead of a module name.
    modules = [name.removeprefix("./").removesuffix(".py").rstrip("/").replace("/", ".") for name in jobs]
    for argument, module in zip(jobs, modules, strict=True):
        if not all(part.isidentifier() for part in module.split(".")):
            raise UsageError(f'--jobs: expected a module as Python imports it, such as shop.jobs, got "{argument}"')
    text = resources.files("relay.config").joinpath("starter_jobs.toml" if jobs else "starter.toml").read_text("utf-8")
    text = text.replace('["shop.jobs"]', json.dumps(modules, ensure_ascii=False))
    if jobs and url is None and os.environ.get("RELAY_DATABASE_URL"):
        # Comment out the example URL, so that a host without the variable reports the missing URL.
        text = text.replace("\n[database]\n", "\n#[database]\n").replace("\nurl = ", "\n#url = ")
    return text if url is None else text.replace('"postgresql://localhost/app"', json.dumps(url, ensure_ascii=False))
