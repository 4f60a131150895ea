"""Reads the options of `relay init --table`, which a container passes as variables."""

from typing import Any

from relay.commands import Globals
from relay.errors import UsageError


def set_up_table(
    options: Globals,
    table: str,
    url: str | None = None,
    force: bool = False,
    *,
    sidekiq: str | None,
    kafka: str | None,
    where: str | None,
    done: str | None,
    send: tuple[str, ...],
    answers: tuple[str, ...],
    accept: tuple[str, ...],
    no_payload: bool,
    celery: str | None = None,
    sink: str | None = None,
    service: str | None = None,
    yes: bool = False,
    migrates: bool = False,
    dry_run: bool = False,
    installs: bool = True,
) -> None:
    from relay.adopt.bridge.answers.settings import parse_setting
    from relay.adopt.bridge.facts import FACTS
    from relay.adopt.bridge.poller_sql import without_outer_quotes
    from relay.adopt.bridge.request import Request
    from relay.commands.init.flow import Flow

    if len([*filter(None, (sidekiq, kafka, celery, sink))]) > 1:
        raise UsageError("expected one of --sidekiq, --kafka, --celery and --sink, got several")
    new_sink: dict[str, Any] = {}
    if sidekiq:
        new_sink = {"type": "sidekiq", "url": sidekiq.strip()}
    elif celery:
        new_sink = {"type": "celery", "url": celery.strip()}
    elif kafka and kafka.startswith(("redis://", "rediss://")):
        raise UsageError("--kafka: expected HOST:PORT, got the URL of Redis; for Sidekiq, use --sidekiq")
    elif kafka:
        new_sink = {"type": "kafka", "client": {"bootstrap.servers": kafka.strip().replace("kafka://", "")}}
    accepted = {name for names in map(without_outer_quotes, accept) for name in names.replace(",", " ").split()}
    # A container passes several answers in one environment variable, one per line.
    lines = [line for text in map(without_outer_quotes, answers) for line in text.splitlines()]
    settings = dict(parse_setting(without_outer_quotes(line)) for line in lines if line.strip())
    message = "\n, ".join(filter(None, send))
    facts = {fact: source for fact, source in zip(FACTS, (where, done, message), strict=True) if source}
    request = Request(
        without_outer_quotes(table).strip(), new_sink, sink, facts, settings, accepted, migrates, force, service
    )
    Flow(options, request, url, has_consent=yes, shows_payload=not no_payload, dry_run=dry_run, installs=installs).run()
