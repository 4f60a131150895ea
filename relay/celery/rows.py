"""Turns a message of Celery's client into outbox rows. `sinks.shared.envelopes.celery_client` reads its format.

A task with an `eta` waits in the outbox, where it can be cancelled and does not count against a worker's prefetch
limit. A task's id is not its `dedupe_key`, because a retry has the same id, and would be dropped.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final
from uuid import NAMESPACE_URL, UUID, uuid5

from amqp import serialization as amqp_serialization
from celery.utils.functional import maybe_list
from celery.utils.time import maybe_iso8601
from kombu.compression import get_encoder
from kombu.messaging import Producer
from kombu.utils.json import dumps

from relay.basics.statements import statement
from relay.celery.addresses import BROKERS, addresses
from relay.errors import ConfigError, InvalidMessage
from relay.write import calls
from relay.write.connections import SqlCall, run_sync
from relay.write.messages import Event, NewRow, row_of

JSON: Final = "application/json"

_AMQP_PROPERTIES: Final = frozenset(
    {"correlation_id", "reply_to", "delivery_mode", "priority", "expiration"}
    | {"message_id", "type", "timestamp", "user_id", "app_id"}
)


class _Recorder:
    """A channel that makes `Producer.publish` return the parts of the message."""

    connection = None
    """Tracers look for the broker's address here."""

    def prepare_message(self, *parts: Any) -> Any:
        return parts

    def basic_publish(self, parts: Any, exchange: str, routing_key: str, **_: Any) -> Any:
        return *parts, exchange, routing_key


_RECORDING: Final = Producer(_Recorder(), auto_declare=False)


def message_id_of(task_id: str) -> UUID:
    """Return the `message_id` of a task: its id, or a UUID that is derived from an id of another form."""
    try:
        return UUID(task_id)
    except ValueError:
        return uuid5(NAMESPACE_URL, f"celery:{task_id}")


def content_type_problem(app: Any, content_type: str) -> str | None:
    """Return the reason why tasks of this content type may not be written, or None if they may."""
    if content_type in (JSON, *maybe_list(app.conf.get("outbox_content_types") or ())):
        return None
    return (
        f'add "{content_type}" to the setting outbox_content_types and to the sink\'s content_types, or give the task '
        "outbox=False. The default is JSON alone, so that nobody who may write to the outbox can make a worker load a "
        "pickle"
    )


def message_bytes_of(app: Any) -> int:
    """Return the setting `outbox_message_bytes`. Raises `ConfigError` if it is invalid."""
    setting = app.conf.get("outbox_message_bytes", 64 * 2**20)
    if not (str(setting).isdecimal() and int(setting)):
        raise ConfigError([f"outbox_message_bytes: expected a number of bytes above 0, got {setting!r}"])
    return int(setting)


def bypass_reason(app: Any, row: NewRow, content_type: str) -> str | None:
    """Return the reason why the relay would refuse this task, or None."""
    if problem := content_type_problem(app, content_type):
        return f"its serializer is not listed: {problem}"
    texts = (text or "" for text in (row.payload, row.headers, row.key))
    size = len(row.body or b"") + sum(len(text if text.isascii() else text.encode()) for text in texts)
    # Count the headers twice, because the database adds spaces to them.
    stored_size = size + len(row.headers or "")
    limit = message_bytes_of(app)
    if stored_size > limit:
        return f"it has {size:,} bytes, and outbox_message_bytes is {limit:,}"
    return None


def rows_of(
    app: Any, connection: Any, body: Any, options: Mapping[str, Any], fields: Mapping[str, Any]
) -> tuple[list[NewRow], dict[str, Any]]:
    """Return the rows of one task: one, unless an exchange on Redis routes it to several queues.

    The second result holds the serialized body, as arguments of `publish`. A later send to the broker uses that body,
    because the caller may have changed the original objects by then.

    Args:
        connection: a connection of kombu to the application's broker. It stays closed.
        body, options: the arguments of `kombu.Producer.publish`.
        fields: the task's outbox options.

    Raises:
        InvalidMessage: the relay could not send this task.
    """
    recording_options = {**options, "retry": False, "declare": None, "compression": None}
    parts = _RECORDING.publish(body, **recording_options)
    text, priority, content_type, encoding, headers, properties, exchange, routing_key = parts
    broker = connection.transport.driver_type
    if "task" not in headers or broker not in BROKERS:
        raise InvalidMessage(f"expected task_protocol 2, and Redis, RabbitMQ or SQS as the broker; got {broker}")
    declared_queues = options.get("declare") or []
    if broker == "amqp":
        properties = {name: value for name, value in properties.items() if name in _AMQP_PROPERTIES}
        properties["priority"] = priority
        headers = _as_amqp_delivers(headers)
    else:
        properties.setdefault("delivery_info", {})
        properties.setdefault("priority", priority or 0)
    celery_header: dict[str, Any] = {"client": 1, "headers": dumps(headers), "properties": dumps(properties)}
    encoded = {"content_type": content_type, "content_encoding": encoding}
    if (content_type, encoding) == (JSON, "utf-8"):
        content = _content(text)
    else:
        celery_header |= encoded
        content = {"payload": None, "body": text.encode() if isinstance(text, str) else bytes(text)}
    if body[2].get("chord"):
        celery_header["in_chord"] = True
    if options.get("compression"):
        celery_header["compression"] = get_encoder(options["compression"])[1]
    max_wait = fields.get("max_wait")
    if isinstance(max_wait, int | float):  # A signature in a chain cannot carry a timedelta.
        fields = {**fields, "max_wait": timedelta(seconds=max_wait)}
    message_id = message_id_of(headers["id"])
    rows = list[NewRow]()
    for queue, address in addresses(app, connection, declared_queues, exchange, routing_key, priority):
        row_headers = {"queue": queue, "celery": celery_header | address}
        if str(message_id) != headers["id"]:
            row_headers["task_id"] = headers["id"]
        row = row_of(Event(kind=headers["task"], payload=None, headers=row_headers, run_at=_eta(headers), **fields))
        # Give the copy for each further queue its own key, so that it is not dropped as a duplicate of the first copy.
        dedupe_key = f"{row.dedupe_key} {queue}" if rows and row.dedupe_key else row.dedupe_key
        rows.append(row._replace(message_id=str(message_id), has_own_id=True, dedupe_key=dedupe_key, **content))
    return rows, {**encoded, "body": content["body"] if "content_type" in celery_header else text}


def insert(conn: Any, rows: Sequence[NewRow], *, require_transaction: bool = True) -> None:
    """Write the rows of tasks on a synchronous connection or session."""
    match rows:
        case []:
            pass
        case [NewRow(body=None, dedupe_key=None, priority=None) as row]:
            call = SqlCall(statement("celery/celery/insert_task"), row._asdict(), returns_rows=False)
            run_sync(conn, [call], require_transaction=require_transaction)
        case _:
            calls.write(conn, rows, list, require_transaction=require_transaction)


def _eta(headers: Mapping[str, Any]) -> datetime | None:
    eta: datetime | None = maybe_iso8601(headers.get("eta"))
    return eta.replace(tzinfo=UTC) if eta and eta.tzinfo is None else eta  # Workers also read a naive time as UTC.


def _content(body: str | bytes) -> dict[str, Any]:
    """Return the columns for a task's body. Celery allows NaN and Infinity, which PostgreSQL's `json` refuses."""
    text = body if isinstance(body, str) else body.decode()
    constants: list[str] = []
    if "NaN" in text or "Infinity" in text:
        json.loads(text, parse_constant=constants.append)
    return {"payload": None, "body": text.encode()} if constants else {"payload": text}


def _as_amqp_delivers(headers: dict[str, Any]) -> Any:
    """Return the headers as a worker gets them. Raises as Celery's client does for a value that AMQP cannot hold."""
    return amqp_serialization.loads("F", amqp_serialization.dumps("F", [headers]), 0)[0][0]
