"""Estimates a sink's backlog from a sample, so that the cost does not grow with the backlog."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any
from uuid import UUID

from relay.basics.statements import statement
from relay.claims.outages.destinations import POOLS
from relay.database.connection import Database
from sinks.base import Message, Sink, Unsendable, read_headers
from sinks.doctor import Backlog


def read_backlog(database: Database, sink: Sink) -> Backlog:
    """Estimate the count, bytes, age and destinations of the sink's due messages from a sample, without fetching
    payloads. The destinations also include those that the database already knows for the sink."""
    params = {"sink": sink.config.name}
    sample = database.query(statement("doctor/common/first_in_line"), params)
    ((messages,),) = database.query(statement("doctor/common/estimate_due"), params)
    known_rows = database.query(statement("doctor/common/destinations"), params)
    sizes = [size for *_, size, _ in sample] or [0]
    examples = [(kind, key, headers) for kind, key, headers, *_ in sample]
    examples += [(kind, None, b"{}") for kind, _ in known_rows if kind]
    destinations = [
        *(destination for _, destination in known_rows if destination and destination not in POOLS),
        *_destinations(sink, examples),
    ]
    return Backlog(
        messages=messages,
        size=messages * sum(sizes) // len(sizes),
        largest=max(sizes),
        age=max((age for *_, age in sample), default=0.0),
        destinations=tuple(dict.fromkeys(destinations)),
    )


def _destinations(sink: Sink, examples: list[tuple[Any, ...]]) -> Iterable[str]:
    for kind, key, headers in examples:
        # A message with no valid destination or unreadable headers becomes dead, and is reported there.
        with suppress(Unsendable, ValueError, RecursionError):
            # Binary jsonb begins with a version byte.
            message = Message(0, kind, key, b"", None, read_headers(headers.lstrip(b"\x01")), UUID(int=0), 1, 0)
            if destination := sink.destination(message):
                yield destination
