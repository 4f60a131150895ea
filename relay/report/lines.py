"""Appends lines to the send report. The lines never contain a task's arguments."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import ClassVar

from relay.celery.bypasses import log
from relay.report.sites import Site


@contextmanager
def log_errors() -> Iterator[None]:
    """Log an error of the report instead of raising it into the application."""
    try:
        yield
    except Exception as error:  # noqa: BLE001
        log.warning("a send is missing from the report (%s)", type(error).__name__, extra={"code": "send_not_reported"})


@dataclass(frozen=True)
class ObservedSend:
    """A send whose outcome may not be known yet."""

    path: ClassVar[str]
    """The report's file."""
    task: str
    stack: tuple[Site, ...]
    """The call site, and the lines that led to it."""

    def record(self, outcome: str, reason: str | None = None, callback: Site | None = None) -> None:
        # A single unbuffered append keeps the lines of several processes from interleaving.
        with log_errors(), open(self.path, "ab", buffering=0) as file:
            sites = (*self.stack, callback) if callback else self.stack
            is_accepted = reason == "opted_out" or any(site.is_accepted() for site in sites)
            line = {
                "task": self.task,
                "site": str(self.stack[0]) if self.stack else "unknown",
                "callers": [str(site) for site in self.stack[1:]],
                "outcome": outcome,
                "reason": reason,
                "callback": str(callback) if callback else None,
                "accepted": is_accepted,
            }
            file.write(json.dumps(line).encode() + b"\n")
