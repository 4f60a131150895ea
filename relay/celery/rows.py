"""Turns a message of Celery's client into rows of the outbox. `sinks/envelopes/celery_client.py` reads the format."""

from __future__ import annotations

import json
from bisect import bisect
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final
from uuid import NAMESPACE_URL, UUID, uuid5

from amqp import serialization as amqp_serialization
from celery.utils.time import maybe_iso8601
from kombu.compression import get_encoder
from kombu.messaging import Producer
from kombu.transport.virtual.exchange import STANDARD_EXCHANGE_TYPES
from kombu.utils.json import dumps

from relay.errors import InvalidMessage
from relay.statements import statement
from relay.write import calls
from relay.write.connections import Call, run_sync
from relay.write.messages import Event, Row, row_of

JSON: Final = "application/json"
JSON_ONLY: Final = (
    "the relay sends only JSON, so that nobody who may write to the outbox can make a worker load a pickle. "
    "A task with outbox=False can have any serializer"
)
BROKERS: Final = ("redis", "amqp", "memory")
"""The values of kombu's `driver_type` that can be used. An application's tests often have the last."""

_AMQP_PROPERTIES: Final = frozenset(
    {"correlation_id", "reply_to", "delivery_mode", "priority", "expiration"}
    | {"message_id", "type", "timestamp", "user_id", "app_id"}
)


class _Recorder:
    """A channel that makes `Producer.publish` return the parts of the message."""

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


def rows_of(app: Any, connection: Any, body: Any, options: Mapping[str, Any], fields: Mapping[str, Any]) -> list[Row]:
    """Return the rows of one task: one, unless an exchange on Redis routes it to several queues.

    Args:
        connection: a connection of kombu to the application's broker. It stays closed.
        body, options: the arguments of `kombu.Producer.publish`.
        fields: the task's outbox options.

    Raises:
        InvalidMessage: the relay could not send this task.
    """
    unsent = {**options, "retry": False, "declare": None, "compression": None}
    text, priority, content_type, _, headers, properties, exchange, routing_key = _RECORDING.publish(body, **unsent)
    broker = connection.transport.driver_type
    if content_type != JSON:
        raise InvalidMessage(f"serializer: expected {JSON}, got {content_type}: {JSON_ONLY}")
    if "task" not in headers or broker not in BROKERS:
        raise InvalidMessage(f"expected task_protocol 2, and Redis or RabbitMQ as the broker; got {broker}")
    declared = options.get("declare") or []
    if broker == "amqp":
        properties = {name: value for name, value in properties.items() if name in _AMQP_PROPERTIES}
        properties["priority"], headers = priority, _as_amqp_delivers(headers)
        addresses = [_amqp_address(exchange, routing_key, declared)]
    else:
        properties.setdefault("delivery_info", {})
        properties.setdefault("priority", priority or 0)
        queues = [*declared, *app.amqp.queues.values()] if exchange else []
        addresses = list(_redis_addresses(connection.transport_options, queues, exchange, routing_key, priority))
    shared: dict[str, Any] = {"client": 1, "headers": dumps(headers), "properties": dumps(properties)}
    if body[2].get("chord"):
        shared["in_chord"] = True
    if options.get("compression"):
        shared["compression"] = get_encoder(options["compression"])[1]
    if isinstance(wait := fields.get("max_wait"), int | float):  # A signature in a chain cannot carry a timedelta.
        fields = {**fields, "max_wait": timedelta(seconds=wait)}
    message_id, rows = message_id_of(headers["id"]), list[Row]()
    for queue, address in addresses:
        ours = {"queue": queue, "celery": shared | address}
        if str(message_id) != headers["id"]:
            ours["task_id"] = headers["id"]
        row = row_of(Event(kind=headers["task"], payload=None, headers=ours, run_at=_eta(headers), **fields))
        # The copy for a further queue is no duplicate of the first.
        dedupe_key = f"{row.dedupe_key} {queue}" if rows and row.dedupe_key else row.dedupe_key
        rows.append(row._replace(message_id=str(message_id), has_own_id=True, dedupe_key=dedupe_key, **_content(text)))
    return rows


def insert(conn: Any, rows: Sequence[Row], *, require_transaction: bool = True) -> None:
    """Write the rows of tasks on a synchronous connection or session."""
    match rows:
        case [Row(body=None, dedupe_key=None, priority=None) as row]:
            call = Call(statement("celery/insert_task"), row._asdict(), returns_rows=False)
            run_sync(conn, [call], require_transaction=require_transaction)
        case _:
            calls.write(conn, rows, list, require_transaction=require_transaction)


def _eta(headers: Mapping[str, Any]) -> datetime | None:
    eta: datetime | None = maybe_iso8601(headers.get("eta"))
    return eta.replace(tzinfo=UTC) if eta and eta.tzinfo is None else eta  # So a worker reads it.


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


def _amqp_address(exchange: str, routing_key: str, declared: list[Any]) -> tuple[str, dict[str, Any]]:
    """Return the header `queue` of a task for RabbitMQ, and the fields of the header `celery` that route it."""
    if not exchange:
        return routing_key, {}
    # The task waits in the outbox, so it skips the delay queues of quorum queues, and goes to the exchange behind them.
    exchange = "celery_delayed_delivery" if exchange == "celery_delayed_27" else exchange
    return declared[0].name if declared else routing_key, {"exchange": exchange, "routing_key": routing_key}


def _redis_addresses(
    transport: Mapping[str, Any], queues: list[Any], exchange: str, routing_key: str, priority: Any
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the header `queue` and the fields of the header `celery` for each copy of a task for Redis.

    Redis has no exchanges, so the client routes. `transport` has the options of kombu's transport, and `queues` the
    queues whose bindings are known.
    """
    address: dict[str, Any] = {"prefix": transport.get("global_keyprefix", "")}
    steps = transport.get("priority_steps", (0, 3, 6, 9))
    if step := steps[bisect(steps, max(0, min(int(priority or 0), 9))) - 1]:
        address["list_suffix"] = transport.get("sep", "\x06\x16") + str(step)
    if not exchange:
        yield routing_key, address
        return
    address |= {"exchange": exchange, "routing_key": routing_key}
    bound = [(queue, one) for queue in queues for one in (queue, *queue.bindings) if _name(one.exchange) == exchange]
    kind = bound[0][1].exchange.type if bound else "direct"
    if kind == "fanout":
        if transport.get("fanout_prefix", True) is not True:
            raise InvalidMessage("a broadcast: expected the default fanout_prefix; give the task outbox=False")
        patterns = routing_key and transport.get("fanout_patterns", True)
        yield f"{exchange}/{routing_key}" if patterns else exchange, {**address, "broadcast": True}
        return
    exchange_class: Any = STANDARD_EXCHANGE_TYPES[kind]
    router = exchange_class(None)
    table = [router.prepare_bind(queue.name, exchange, one.routing_key or "", None) for queue, one in bound]
    if not (names := router.lookup(table, exchange, routing_key, None)):
        raise InvalidMessage(
            f'routing_key: no queue is bound to exchange "{exchange}" for "{routing_key}": add one to task_queues'
        )
    yield from ((name, address) for name in sorted(names))


def _name(exchange: Any) -> str | None:
    return None if exchange is None else str(exchange.name)
