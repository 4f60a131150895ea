"""The log format, JSON or console, and the log events of a settled batch. Logs hold ids and counts, never payloads."""

from __future__ import annotations

import logging
import os
import sys
from collections import UserString

import structlog

from relay.claims.claim import Row
from relay.claims.outages.destinations import Destinations
from relay.claims.settlement import Settlement
from relay.config.settings import LogSettings
from relay.terminal import shown

log = structlog.get_logger("relay")


def _on_one_line(_logger: object, _name: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
    """Escape control characters in a log event, except in its traceback, so that untrusted text can neither forge a
    line nor control a terminal."""
    event["event"] = shown(str(event["event"]))
    for key, value in event.items():
        # structlog escapes a `str` only in some cases, which depend on its version, and any other type always.
        if isinstance(value, str) and not value.isprintable() and key not in ("event", "exception", "stack"):
            event[key] = UserString(value)
    return event


def configure(settings: LogSettings, *, with_pid: bool = False) -> None:
    """Send all logs of the process to standard error, in `settings.format`, replacing the root logger's handlers.
    `settings.level` applies to the relay and its sinks; libraries log only warnings and errors. `with_pid` adds the
    field `pid` to every line."""
    shared: list[structlog.typing.Processor] = [
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    if with_pid:
        shared.append(lambda _logger, _name, event: {"pid": os.getpid(), **event})
    renderer: structlog.typing.Processor
    if settings.format == "json":
        shared.append(structlog.processors.format_exc_info)
        renderer = structlog.processors.JSONRenderer()
    else:
        shared.append(_on_one_line)
        renderer = structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty())
    structlog.configure(
        processors=[structlog.stdlib.filter_by_level, *shared, structlog.stdlib.ProcessorFormatter.wrap_for_formatter],
        logger_factory=structlog.stdlib.LoggerFactory(),
        cache_logger_on_first_use=True,
    )
    handler = logging.StreamHandler(sys.stderr)
    foreign: list[structlog.typing.Processor] = [structlog.stdlib.ExtraAdder(["code"]), *shared]
    handler.setFormatter(structlog.stdlib.ProcessorFormatter(processor=renderer, foreign_pre_chain=foreign))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    for ours in ("relay", "sinks"):
        logging.getLogger(ours).setLevel(settings.level.upper())


def log_settlement(sink: str, settlement: Settlement, destinations: Destinations) -> None:
    """Log a settled batch: each dead message, each destination that changed state, and one summary line each for
    expired, already delivered and failed messages. At level debug, also log each delivered message."""
    if logging.getLogger("relay").isEnabledFor(logging.DEBUG):
        for row in settlement.delivered:
            log.debug("message delivered", code="message_delivered", sink=sink, **_identity(row), attempts=row.attempts)
    for one in settlement.dead:
        if not one.row.expired:
            log.warning("message is dead", code="message_dead", sink=sink, **_identity(one.row), reason=one.reason)
    if expired := sum(bool(one.row.expired) for one in settlement.dead):
        log_expired(sink, expired)
    for name, finding in settlement.destinations.items():
        if finding.news and finding.works:
            shown_name = destinations.for_log(name, "")["name"]
            log.info("destination works again", code="destination_recovered", sink=sink, name=shown_name)
        elif finding.news and finding.parked:
            # Warn here: this case opens no circuit and produces no dead message.
            log.warning(
                "destination is unavailable",
                code="destination_unavailable",
                sink=sink,
                **destinations.for_log(name, finding.reason),
            )
    for row in settlement.arrived[:1]:
        log.info(
            "messages were already delivered, and are not sent again",
            code="messages_arrived_before",
            sink=sink,
            count=len(settlement.arrived),
            first_id=row.id,
        )
    failed = settlement.failed()
    for one in failed[:1]:
        log.info(
            "messages failed",
            code="messages_failed",
            sink=sink,
            count=len(failed),
            first_id=one.row.id,
            reason=one.reason,
        )


def log_expired(sink: str, messages: int) -> None:
    """Log one `messages_expired` event with the number of `messages` of `sink` that have just expired."""
    log.info("messages expired", code="messages_expired", sink=sink, count=messages)


def _identity(row: Row) -> dict[str, int | str]:
    """Return the log fields that identify a message, in the outbox and at its consumer."""
    return {"id": row.id, "message_id": str(row.message_id), "kind": row.kind}
