"""The log format, JSON or console, and the log events of a settled batch. Logs hold ids and counts, never payloads."""

import logging
import os
import sys
from collections import UserString, defaultdict
from collections.abc import Sequence
from typing import Final

import structlog

from relay.claims.claim import Row
from relay.claims.outages.destinations import Destinations
from relay.claims.settlement import Settlement
from relay.config.settings import LogSettings
from relay.runtime.log import log
from relay.runtime.terminal import shown
from relay.telemetry.log_writer import STANDARD_ERROR
from sinks.basics.events import RELAY_HANDLER, Events

MOST_FAILURE_LINES: Final = 10
"""The maximum number of log lines for one settle's failures. A broker may give each message a different reason."""


def _on_one_line(_logger: object, _name: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
    """Escape control characters in a log event, except in its traceback, so that untrusted text can neither forge a
    line nor control a terminal."""
    event["event"] = shown(str(event["event"]))
    for key, value in event.items():
        # structlog escapes a `str` only in some cases, which depend on its version, and any other type always.
        if isinstance(value, str) and not value.isprintable() and key not in ("event", "exception", "stack"):
            event[key] = UserString(value)
    return event


def _is_not_printed(record: logging.LogRecord) -> bool:
    """Return False for a record that one of an application's own handlers has printed on its way to the root logger."""
    logger = logging.getLogger(record.name)
    while logger.parent is not None:
        for handler in logger.handlers:
            prints = isinstance(handler, logging.StreamHandler) and handler.stream in (sys.stdout, sys.stderr)
            if prints and record.levelno >= handler.level and handler.filter(record):
                return False
        logger = logger.parent
    return True


def configure(settings: LogSettings, *, with_pid: bool = False) -> None:
    """Send all logs of the process to standard error, in `settings.format`, replacing the root logger's handlers.
    `settings.level` applies to the relay and its sinks; libraries log only warnings and errors. `with_pid` adds the
    field `pid` to every line. Under `manage.py`, the root logger keeps what the project's `LOGGING` gave it."""
    shared_processors: list[structlog.typing.Processor] = [
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    if with_pid:
        shared_processors.append(lambda _logger, _name, event: {"pid": os.getpid(), **event})
    renderer: structlog.typing.Processor
    if settings.format == "json":
        shared_processors.append(structlog.processors.format_exc_info)
        renderer = structlog.processors.JSONRenderer()
    else:
        shared_processors.append(_on_one_line)
        # The default tracebacks show local variables, and so payloads.
        renderer = structlog.dev.ConsoleRenderer(
            colors=sys.stderr.isatty() and not os.environ.get("NO_COLOR"),
            exception_formatter=structlog.dev.plain_traceback,
        )

    def new_handler(fields: Sequence[str] | None) -> logging.Handler:
        # A stream that stands in for standard error, as in a test, is no file that could stall.
        handler = logging.StreamHandler(STANDARD_ERROR if sys.stderr is sys.__stderr__ else sys.stderr)
        pre_chain: list[structlog.typing.Processor] = [structlog.stdlib.ExtraAdder(fields), *shared_processors]
        handler.setFormatter(structlog.stdlib.ProcessorFormatter(processor=renderer, foreign_pre_chain=pre_chain))
        return handler

    # Bypass `getLogger`, because an application's `dictConfig` disables registered loggers and removes their handlers.
    relay_logger = Events.relay_logger = logging.Logger("relay", settings.level.upper())
    relay_logger.addHandler(new_handler(None))
    processors = [
        structlog.stdlib.filter_by_level,
        *shared_processors,
        structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
    ]
    log.target = structlog.stdlib.BoundLogger(relay_logger, processors, {})
    STANDARD_ERROR.on_dropped = _log_dropped
    log.is_debug = settings.level == "debug"
    root = logging.getLogger()
    if os.environ.get("DJANGO_SETTINGS_MODULE") and "django.utils.log" in sys.modules:
        root.handlers[:] = [handler for handler in root.handlers if handler.name != RELAY_HANDLER]
    else:
        root.handlers.clear()
        root.setLevel(logging.WARNING)
    if not root.handlers:
        fallback = new_handler(["code"])
        root.addHandler(fallback)
        fallback.name = RELAY_HANDLER
        fallback.addFilter(_is_not_printed)
    for package in ("relay", "sinks"):
        logging.getLogger(package).setLevel(settings.level.upper())


def _log_dropped(lines: int) -> None:
    log.warning("log lines were dropped, because nothing read them", code="log_lines_dropped", count=lines)


def log_settlement(sink: str, settlement: Settlement, destinations: Destinations) -> None:
    """Log a settled batch: each dead message, each destination that changed state, one summary line each for
    expired and already delivered messages, and one for each kind and reason of failure. At level debug, also
    log each delivered message."""
    if log.is_debug:
        for row in settlement.delivered:
            log.debug("message delivered", code="message_delivered", sink=sink, **_identity(row), attempts=row.attempts)
    for failure in settlement.dead:
        if not failure.row.expired:
            log.warning(
                "message is dead", code="message_dead", sink=sink, **_identity(failure.row), reason=failure.reason
            )
    if expired := sum(bool(failure.row.expired) for failure in settlement.dead):
        log_expired(sink, expired)
    for name, finding in settlement.destinations.items():
        if finding.should_log_change and finding.works:
            shown_name = destinations.for_log(name, "")["name"]
            log.info("destination works again", code="destination_recovered", sink=sink, name=shown_name)
        elif finding.should_log_change and finding.parked:
            # Warn here: this case opens no circuit and produces no dead message.
            log.warning(
                "destination is unavailable",
                code="destination_unavailable",
                sink=sink,
                **destinations.for_log(name, finding.reason),
            )
    if settlement.arrived:
        log.info(
            "messages were already delivered, and are not sent again",
            code="messages_arrived_before",
            sink=sink,
            count=len(settlement.arrived),
            first_id=settlement.arrived[0].id,
        )
    log_failed(sink, [(failure.row.id, failure.row.kind, failure.reason) for failure in settlement.failed()])


def log_failed(sink: str, failed: Sequence[tuple[int | None, str, str]]) -> None:
    """Log one line for each kind and reason. Each failure is its message's id, if it has one, its kind and a reason."""
    groups: defaultdict[tuple[str | None, str], list[int | None]] = defaultdict(list)
    for row_id, kind, reason in failed:
        if (kind, reason) in groups or len(groups) < MOST_FAILURE_LINES - 1:
            groups[kind, reason].append(row_id)
        else:
            groups[None, "other kinds or reasons"].append(row_id)
    for group, ids in groups.items():
        fields = {"sink": sink, "kind": group[0], "count": len(ids), "first_id": ids[0], "reason": group[1]}
        log.info("messages failed", code="messages_failed", **fields)


def log_expired(sink: str, messages: int) -> None:
    """Log one `messages_expired` event with the number of `messages` of `sink` that have just expired."""
    log.info("messages expired", code="messages_expired", sink=sink, count=messages)


def _identity(row: Row) -> dict[str, int | str]:
    """Return the log fields that identify a message, in the outbox and at its consumer."""
    return {"id": row.id, "message_id": str(row.message_id), "kind": row.kind}
