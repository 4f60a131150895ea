"""Previews a bridge, so that the user can check it before it runs. Nothing is changed or sent."""

import json
from contextlib import closing, suppress
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import Any, Final

import psycopg
from psycopg.sql import SQL

from relay.adopt.inventory.examples import Example, examples, sampled_job
from relay.adopt.inventory.report import read_counts, read_inventory
from relay.adopt.inventory.row_counts import count_excluded, read_progress
from relay.adopt.jobs import Job
from relay.adopt.libraries.custom_table.fragments import TRUE
from relay.adopt.libraries.custom_table.unsent_columns import (
    KAFKA_HEADERS,
    dropped_header_columns,
    keys_of,
    unsent_columns,
    wire_format,
)
from relay.adopt.libraries.custom_table.write_order import unordered_key_warning
from relay.adopt.libraries.table import Table
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.polling.conversion import MOVE_ALL, Move, message_headers, plan_move
from relay.adopt.polling.limits import message_of
from relay.adopt.polling.rows import UNREAD, MessageIds, read_metadata
from relay.adopt.polling.skipped import Skipped, sampled
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from sinks.base import Message, SinkUnavailable, Unsendable
from sinks.shared.preview import Rendered

SAMPLE_ROWS: Final = 1000
"""The number of rows whose destinations are listed and checked."""


@dataclass
class Counts:
    """The table's rows by what a bridge would do with them. The field names are JSON keys of `relay init`."""

    due: int
    scheduled: int
    failed: int
    running: int
    """The number of rows that are marked as running. Like failed rows, they stay in the table."""
    excluded_rows: dict[str, int] | None
    """The number of rows that are neither done nor waiting, by reason. It includes the failed and running rows."""
    done_rows: int | None
    """This and the next three fields are those of `Progress`."""
    passed_over: int
    most_attempts: int
    oldest_seconds: float | None


@dataclass
class Review:
    """The preview of a bridge's messages. The field names are JSON keys of `relay init`."""

    example: dict[str, Any]
    """A row as its consumer would receive it. It is empty if the table has no row that can be sent."""
    received: dict[str, str | None]
    """The example's parts as text, by the names that `--send` has for them."""
    done: Any
    """The adoption's setting: "delete", or the new values of a sent row."""
    unsent_columns: list[str]
    dropped_headers: list[str]
    """The columns and the rows' own headers that the configuration means to send, but that the sink drops."""
    destinations: list[str]
    refused: list[str]
    """A description of each group of rows that cannot be sent."""
    warnings: list[str]


def count_rows(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> Counts:
    """Count the whole table. Call `review_bridge` first."""
    kinds = read_counts(conn, adoption)
    return Counts(
        **{state: sum(getattr(kind, state) for kind in kinds) for state in ("due", "scheduled", "failed", "running")},
        excluded_rows=count_excluded(conn, adoption),
        **read_progress(conn, adoption)._asdict(),
    )


def review_bridge(
    database: Database, adoption: AdoptionSettings, sink: SinkSettings, *, payload: bool
) -> tuple[Review, list[Message]]:
    """Return the preview and the sampled messages. Without `payload`, the example's values are masked.

    Raises:
        ActionRequired: the adoption does not fit its table.
    """
    table = Table.of(adoption.adapter)
    inventory = read_inventory(database, adoption, sink, payload=payload, with_counts=False)
    rows, messages = _sample_messages(database, adoption)
    all_examples = inventory.examples or examples(adoption, sink, rows, payload=payload)
    sendable_examples = [example for example in all_examples if not example.refusal]
    example = (
        {name: value for name, value in asdict(sendable_examples[0]).items() if value} if sendable_examples else {}
    )
    destinations: list[str | None] = []
    reserved_headers = KAFKA_HEADERS if wire_format(keys_of(sink)) == "kafka" else ()
    overwritten_headers = [
        f"the rows' own header {name}"
        for name in reserved_headers
        if any(name in message.headers for _, message in messages)
    ]
    with closing(sink.sink_class(sink.config)) as sink_instance:
        for job_id, message in messages:
            with suppress(Unsendable, SinkUnavailable):
                destination = sink_instance.destination(message)
                if payload and isinstance(sink_instance, Rendered) and not destinations:
                    example = {"id": job_id, **sink_instance.render(message)}
                destinations.append(destination)
    refusals = [*map(_describe, inventory.problems)]
    refusals = refusals or [f"row {example.id}: {example.refusal}" for example in inventory.examples if example.refusal]
    key_warning = None if sink.ordered else unordered_key_warning(table.options, sink.name)
    queue_warning = _replaced_queue_warning(rows) if reserved_headers else None
    review = Review(
        example=example,
        received=_received(sink.type, sendable_examples[0], example) if sendable_examples else {},
        done=table.options.model_dump()["done"],
        unsent_columns=unsent_columns(table, keys_of(sink)),
        dropped_headers=dropped_header_columns(table, keys_of(sink)) + overwritten_headers,
        destinations=sorted(
            set(filter(None, [*destinations, *(example.destination for example in sendable_examples)]))
        ),
        refused=refusals,
        warnings=[*inventory.warnings, *inventory.unknown, *filter(None, [key_warning, queue_warning])],
    )
    return review, [message for _, message in messages]


def _replaced_queue_warning(rows: list[dict[str, Any]]) -> str | None:
    for job in map(sampled_job, rows):
        if not isinstance(job, Job) or job.queue is None:
            continue
        if job.headers.get("queue", job.queue) != job.queue:
            return "the setting queue replaces the rows' own header queue. To keep that header: --set queue="
    return None


def _received(sink_type: str, example: Example, rendered: dict[str, Any]) -> dict[str, str | None]:
    def pairs(values: dict[str, Any]) -> str:
        return ", ".join(f"{name}: {value}" for name, value in values.items())

    headers = dict(example.headers)
    if "topic" in rendered:
        headers = {
            name.removeprefix("header "): value for name, value in rendered.items() if name.startswith("header ")
        }
        return {name: rendered[name] for name in ("topic", "key", "value")} | {"headers": pairs(headers)}
    if sink_type == "kafka":
        return {"topic": example.destination, "key": example.key, "value": example.arguments, "headers": pairs(headers)}
    queue = headers.pop("queue", None)
    if sink_type == "sidekiq":
        retry = json.dumps(example.retry["retry"])
        return {
            "class": example.name,
            "args": example.arguments,
            "queue": queue,
            "attributes": pairs(headers),
            "retry": retry,
        }
    return {
        "kind": example.name,
        "key": example.key,
        "body": example.arguments,
        "queue": queue and str(queue),
        "headers": pairs(headers),
    }


def _describe(group: Skipped) -> str:
    kind = f' of kind "{group.kind}"' if group.kind else ""
    return f"{group.jobs:,}{kind}, such as row {group.example}: {group.reason}"


def _sample_messages(
    database: Database, adoption: AdoptionSettings
) -> tuple[list[dict[str, Any]], list[tuple[str, Message]]]:
    """Return a sample of the waiting rows, both as they were read and as (job id, message) pairs.

    If no row is waiting, because the old poller keeps up, the sample is taken from all rows instead.
    """
    table = Table.of(adoption.adapter)
    messages = []
    with database.transaction() as conn:
        begin_reading(conn, table)
        pages = list(sampled(conn, adoption, SAMPLE_ROWS))
        # The configured SQL expressions may fail for finished rows. The sample then stays empty.
        with suppress(psycopg.DataError), conn.transaction():
            pages = pages or list(sampled(conn, adoption, SAMPLE_ROWS, waiting=TRUE, order=SQL("null::integer")))
        rows = [row for page in pages for row in page if row["body"] is not None]
        jobs = [sampled_job(row) for row in rows]
        metadata = read_metadata(conn, adoption, [job.id for job in jobs], with_created_at=True)
        message_ids = MessageIds(conn.info.dbname, table)
    for job in jobs:
        move = plan_move(message_ids, adoption, job, metadata.get(job.id, UNREAD), MOVE_ALL, None)
        if isinstance(move, Move):
            created_at = datetime.fromisoformat(move.created_at) if move.created_at else datetime.now().astimezone()
            message = message_of(move.content, message_headers(adoption, move.job, move.content))
            created_us = round(created_at.timestamp() * 1e6)
            messages.append((job.id, message._replace(message_id=move.message_id, created_us=created_us)))
    return rows, messages
