"""Traces a message: its state in each sink from the database, and its consumers' progress from the broker."""

import json
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal
from uuid import UUID

from relay.basics.statements import statement
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.database.decoding import text_of, time_of
from sinks.base import SinkUnavailable
from sinks.receipts import Consumption, Traceable


@dataclass
class Trace:
    """The state of one message in one sink. A field is None if it is unknown or does not apply."""

    id: int
    sink: str
    kind: str | None
    key: str | None
    """The first 2,000 characters of the key."""
    message_id: UUID
    written_at: datetime | None
    replay: int | None
    """The id of the replay that wrote this message. None if it is an original."""
    transaction: int | None
    """The id of the transaction that wrote the message. It is lost once a relay updates the row."""
    state: Literal["ready", "claimed", "scheduled", "waiting", "dead", "expired", "delivered"]
    at: datetime | None
    """The time at which the message is scheduled to be sent, died or was delivered, depending on `state`."""
    claimed_at: datetime | None
    worker: str | None
    """The relay that holds or last held the message's claim."""
    failed_attempts: int | None
    errors: list[str]
    """The errors of its attempts, oldest first."""
    unknown_claims: list[str]
    """The tokens of earlier claims that are in doubt: those claims may have delivered the message."""
    destination: str | None
    position: str | None
    reason: str | None
    """The reason why the message waits or is dead."""
    consumers: Sequence[Consumption] | None = None
    consumers_unknown: str | None = None
    """The reason why `consumers` could not be read from the broker."""


def find(
    database: Database,
    *,
    message_id: UUID | None,
    key: str | None,
    sink: str | None,
    since: str | None,
    limit: int,
    id: int | None = None,
) -> list[Trace]:
    """Return the newest `limit` messages with this `message_id`, `key` or row `id`, oldest first.

    It searches the outbox, the dead messages and the history. A message has one trace for each of its sinks.

    Args:
        sink: only messages of this sink. None means all sinks.
        since: timestamp text from which on the history is searched. It does not limit pending or dead messages.
    """
    params = {"id": id, "message_id": message_id, "key": key, "sink": sink, "since": since, "messages": limit}
    return [_trace(row, database.encoding) for row in reversed(database.query(statement("history/trace/find"), params))]


def without_history(database: Database, sink: str | None) -> list[str]:
    """Return the names of the sinks that keep no history. If `sink` is given, only that sink is considered."""
    return [name for (name,) in database.query(statement("history/trace/without_history"), {"sink": sink})]


def ask_brokers(traces: Sequence[Trace], sinks: Mapping[str, SinkSettings]) -> None:
    """Ask the brokers how far their consumers are with each delivered message, and set `consumers` on its trace.

    Where that cannot be read, `consumers_unknown` gets the reason. A sink whose broker fails is not asked again.
    """
    for name in {trace.sink for trace in traces}:
        delivered_traces = [trace for trace in traces if trace.sink == name and trace.state == "delivered"]
        try:
            reason = _read_consumers(delivered_traces, sinks.get(name))
        except SinkUnavailable as error:
            reason = error.reason
        for trace in delivered_traces:
            trace.consumers_unknown = reason if trace.consumers is None else None


def _read_consumers(delivered_traces: Sequence[Trace], settings: SinkSettings | None) -> str:
    """Ask one sink's broker about the delivered messages, and set `consumers` on their traces.

    Always returns a reason, which the caller stores in `consumers_unknown` for each trace without `consumers`.
    """
    if settings is None:
        return "this configuration cannot reach its sink"
    if not issubclass(settings.sink_class, Traceable):
        return f'the broker of a sink of type "{settings.type}" does not report consumers'
    with closing(settings.sink_class(settings.config)) as sink:
        for trace in delivered_traces:
            if trace.destination and trace.position:
                trace.consumers = sink.consumers(trace.destination, trace.position)
    return "its position in the broker is not known"


def _trace(row: tuple[Any, ...], encoding: str) -> Trace:
    (
        row_id,
        sink,
        kind,
        key,
        message_id,
        written,
        replay,
        transaction,
        state,
        state_at,
        claimed,
        worker,
        failures,
        *rest,
    ) = row
    attempts, errors, tokens = json.loads(text_of(failures, encoding) or "[null, null, null]")
    if attempts is None and worker is not None:
        attempts = 0
    written, state_at, claimed = (None if time is None else time_of(time) for time in (written, state_at, claimed))
    return Trace(
        row_id, sink, text_of(kind, encoding), text_of(key, encoding), message_id, written, replay, transaction, state,
        state_at, claimed, worker, attempts, errors or [], tokens or [], *rest,
    )  # fmt: skip
