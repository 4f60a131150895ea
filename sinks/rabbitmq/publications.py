"""Encodes a message as the arguments of `basic.publish`. docs/sinks/rabbitmq.md lists its parts."""

import json
import math
import re
from datetime import datetime
from decimal import Decimal
from typing import Any, Final, NamedTuple

from pika import BasicProperties

from sinks.base import BadOption, Message, SinkConfig, Unsendable
from sinks.rabbitmq.options import EXPECTED_EXCHANGE, MAX_NAME_BYTES, RabbitMqOptions, is_exchange_for_messages
from sinks.rabbitmq.properties import DIRECT_REPLY, properties_of
from sinks.shared.envelopes.celery import early_s, named, task_id_of, to_task
from sinks.shared.envelopes.celery_checks import decode
from sinks.shared.envelopes.celery_client import JSON, ClientHeader, client_header, client_task
from sinks.shared.pipelined.content import ContentMaker
from sinks.shared.pipelined.names import DottedTemplate, examples

PERSISTENT: Final = 2
VIA: Final = " via exchange "
"""Separates the routing key from the exchange in a destination, if the exchange depends on the message."""

_RESERVED_HEADER: Final = re.compile(
    r"B?CC|x-(?:death|delay|delivery-count|acquired-count|received-from|shovelled"
    r"|(?:first-death|last-death|stream|opt|amqp|basic)-.*)",
    re.DOTALL,
)
"""Matches the headers that RabbitMQ or its plug-ins act on. `CC` and `BCC` are further routing keys."""
_RESERVED_CELERY_QUEUE: Final = re.compile(r"celeryev\..*|.*\.pidbox", re.DOTALL)
"""Matches the queues of Celery's events and remote control."""
_TEXT_PROPERTIES: Final = ("correlation_id", "reply_to", "expiration", "message_id", "type", "user_id", "app_id")
_MAX_DEPTH: Final = 30
"""The maximum nesting depth of a task's headers. pika can encode 32 levels."""
_FIXED_BYTES: Final = 128
"""An upper bound for the framing of a content header, the `message_id` and the properties of fixed size."""


class Publication(NamedTuple):
    """A message encoded for `basic.publish`."""

    position: int
    destination: str
    """The routing key. If the exchange depends on the message, `VIA` and the exchange follow."""
    exchange: str
    routing_key: str
    body: bytes
    properties: BasicProperties
    header_bytes: int
    """An upper bound for the size of the frame with the properties, which AMQP cannot split."""
    early_s: float = 0.0
    """The seconds for which a task must still wait in the outbox."""


class PublicationMaker:
    """Encodes messages for one sink. Raises `BadOption` if `routing_key` cannot produce a valid key."""

    def __init__(self, config: SinkConfig[RabbitMqOptions]) -> None:
        self._config = config
        options = self._options = config.options
        self._key_template = options.routing
        self._exchange_template = options.exchange_template
        self._properties = options.properties.templates
        self._dotted = DottedTemplate(self._key_template, config.name, lambda text: text.replace("%", "%25"))
        self._content = ContentMaker(config.name, options.envelope, options.source, _is_valid_header)
        for example in examples(self._key_template, config.name):
            if expected := self._routing_key_problem(example):
                raise BadOption("routing_key", expected)

    def routing_key_of(self, message: Message) -> str:
        """Return a message's routing key. Raises `Unsendable` if the rendered key is invalid."""
        if self._options.exchange:
            key = self._dotted.render(message)
        else:  # With the default exchange, the key is a queue name, so dots need no escaping.
            key = self._key_template.render(message, self._config.name)
        if self._key_template.constant is not None:
            return key  # The constructor has checked it.
        if expected := self._routing_key_problem(key):
            raise self._key_template.refusal(key, expected)
        return key

    def destination_of(self, message: Message) -> str:
        """Return a message's `Publication.destination`, or raise `Unsendable`."""
        return self._address(message, self._client_header(message))[0]

    def make(self, message: Message, position: int) -> Publication:
        """Return the publication of the message at `position` of its batch, or raise `Unsendable`."""
        client = self._client_header(message)
        address = self._address(message, client)
        text_fields: dict[str, Any] = {"type": message.kind}
        fixed_fields: dict[str, Any] = {
            "message_id": str(message.message_id),
            "timestamp": max(message.created_us // 1_000_000, 0),
            "delivery_mode": PERSISTENT,
        }
        headers: dict[str, Any]
        wait_s = 0.0
        if self._options.envelope == "celery":
            task = named(message, self._options)
            if client is None:
                task_id = task_id_of(message)
                headers, body, reply_to = to_task(task, task_id, self._options.json_types)
                text_fields |= {"correlation_id": task_id, "reply_to": reply_to or ""}
                text_fields |= {"content_type": JSON, "content_encoding": "utf-8"}
            else:
                headers, task_properties, body = client_task(
                    task, client, self._options.json_types, self._options.content_types
                )
                headers = _amqp_headers(headers)
                text_fields, fixed_fields = _amqp_properties(task_properties)
                text_fields |= {"content_type": client.content_type, "content_encoding": client.content_encoding}
            if text_fields.get("reply_to") == DIRECT_REPLY:
                raise Unsendable(f'header "celery.reply_to": expected a queue, not {DIRECT_REPLY}')
            size = _size_of_field(headers, 0) if client else _size_of_task_headers(headers)
            # An ordered sink does not wait for the task's eta, because that would delay all later messages of the key.
            wait_s = 0.0 if self._config.ordered else early_s(message, headers)
        else:
            body, text_fields["content_type"], attributes, headers = self._content.make(message)
            headers |= attributes
            size = sum([len(name.encode()) + len(text.encode()) + 6 for name, text in headers.items()])
        if self._properties:
            for name, value in properties_of(message, self._properties, self._config.name).items():
                # A property that the task sets takes precedence over the sink's template.
                fields = text_fields if isinstance(value, str) else fixed_fields
                fields.setdefault(name, value)
        for name, text in text_fields.items():
            length = len(text.encode())
            if length > MAX_NAME_BYTES:
                raise Unsendable(f'AMQP takes at most {MAX_NAME_BYTES} bytes in the property "{name}", not {length:,}')
            size += length
        properties = BasicProperties(headers=headers, **fixed_fields, **text_fields)
        return Publication(position, *address, body, properties, size + _FIXED_BYTES, wait_s)

    def _client_header(self, message: Message) -> ClientHeader | None:
        return client_header(message) if self._options.envelope == "celery" else None

    def _address(self, message: Message, client: ClientHeader | None) -> tuple[str, str, str]:
        """Return a message's destination, exchange and routing key."""
        sink_exchange = self._options.exchange
        if client is None or not client.exchange:
            key = self.routing_key_of(message)
            if self._exchange_template is None:
                return key, sink_exchange, key
            exchange = self._exchange_template.render(message, self._config.name)
            if not is_exchange_for_messages(exchange):
                raise self._exchange_template.refusal(exchange, EXPECTED_EXCHANGE)
            return f"{key}{VIA}{exchange}", exchange, key
        exchange = client.exchange
        key = client.routing_key
        # A task may choose its exchange only if the sink has the default routing, which already lets a writer reach
        # every queue.
        if (
            self._key_template.text != "{header.queue:celery}"
            or sink_exchange not in ("", exchange)
            or self._exchange_template
        ):
            raise Unsendable("the task names an exchange: expected a sink without another exchange or a routing_key")
        if not is_exchange_for_messages(exchange) or len(key.encode()) > MAX_NAME_BYTES:
            raise Unsendable(
                f"expected an exchange for tasks and a routing key, each of at most {MAX_NAME_BYTES} bytes"
            )
        destination = key if sink_exchange else f"{key}{VIA}{exchange}"
        return destination, exchange, key

    def _routing_key_problem(self, key: str) -> str | None:
        """Return a description of valid routing keys if `key` is invalid, or else None."""
        if not 0 < len(key.encode()) <= MAX_NAME_BYTES:
            return f"a routing key of 1 to {MAX_NAME_BYTES} bytes"
        if self._options.exchange:
            return None
        # The broker confirms a message for a direct reply-to name without storing it.
        if key.startswith("amq."):
            return "a queue's name that does not begin with amq., which RabbitMQ reserves"
        if self._options.envelope == "celery" and _RESERVED_CELERY_QUEUE.fullmatch(key):
            return "a queue for tasks, not one of Celery's own (celeryev.…, ….pidbox)"
        return None


def _is_valid_header(name: str, text: str) -> bool:
    return 0 < len(name.encode()) <= MAX_NAME_BYTES and not _RESERVED_HEADER.fullmatch(name)


def _amqp_headers(headers: dict[str, Any]) -> dict[str, Any]:
    """Return the headers of a task of Celery's client, with times, decimals and bytes as AMQP's own types."""
    if {"CC", "BCC"} & headers.keys():
        raise Unsendable('header "celery.headers": expected no CC or BCC, by which RabbitMQ would route')
    # Drop reserved headers, because Celery's retry copies the headers that RabbitMQ added to the first delivery.
    task_headers = {
        name: value for name, value in headers.items() if name == "x-delay" or not _RESERVED_HEADER.fullmatch(name)
    }
    for name in {"argsrepr", "kwargsrepr"} & task_headers.keys():
        # These headers quote the task's arguments, which may contain lone surrogates that UTF-8 cannot encode.
        if text := task_headers[name]:
            task_headers[name] = str(text).encode(errors="backslashreplace").decode()
    decoded_headers: dict[str, Any] = decode(json.dumps(task_headers).encode(), (), 'header "celery.headers"')
    return decoded_headers


def _amqp_properties(task_properties: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the AMQP properties of a task from Celery's client, as text properties and numeric properties."""
    text_fields = {name: task_properties[name] for name in _TEXT_PROPERTIES if task_properties.get(name) is not None}
    limits = {"delivery_mode": 3, "priority": 2**8, "timestamp": 2**63}
    numbers = {name: task_properties[name] for name in limits if task_properties.get(name) is not None}
    invalid_names = [name for name, text in text_fields.items() if not isinstance(text, str)]
    invalid_names += [
        name for name, number in numbers.items() if type(number) is not int or not 0 <= number < limits[name]
    ]
    if invalid_names:
        raise Unsendable(
            f'header "celery.properties.{invalid_names[0]}": expected a value that fits this property of AMQP'
        )
    return text_fields, numbers


def _size_of_task_headers(headers: dict[str, Any]) -> int:
    for name in headers:
        if _RESERVED_HEADER.fullmatch(name):
            raise Unsendable('header "celery.headers": expected none that RabbitMQ acts on, such as CC, BCC or x-death')
    # `to_task` has checked the headers with their typed values decoded, but on AMQP kombu decodes only the body.
    if any(isinstance(limit, dict) for limit in headers.get("timelimit") or ()):
        raise Unsendable('header "celery.headers.timelimit": expected plain numbers, without "__type__"')
    return _size_of_field(headers, 0)


def _size_of_field(value: Any, depth: int) -> int:
    """Return an upper bound for a value's size in an AMQP table. Raises `Unsendable` if AMQP cannot encode it."""
    if depth > _MAX_DEPTH:
        raise Unsendable(f"a task's headers: expected at most {_MAX_DEPTH} levels")
    match value:
        case str():
            return 5 + len(value.encode())
        case list():
            return 5 + sum(_size_of_field(item, depth + 1) for item in value)
        case dict() if any(len(name.encode()) > MAX_NAME_BYTES for name in value):
            raise Unsendable(f"a task's headers: expected names of at most {MAX_NAME_BYTES} bytes")
        case dict():
            return 5 + sum(1 + len(name.encode()) + _size_of_field(item, depth + 1) for name, item in value.items())
        case int() if not -(2**63) <= value < 2**63:
            raise Unsendable("a task's headers: expected integers of at most 64 bits")
        case float() if not math.isfinite(value):
            raise Unsendable("a task's headers: expected numbers within the range of a double")
        case bytes():
            return 5 + len(value)
        case Decimal() if value.is_finite() and abs(value.adjusted()) < 10 and len(value.as_tuple().digits) < 10:
            return 9
        case datetime() if value.year > 1970:
            return 9
        case int() | float() | None:
            return 9
        case _:
            raise Unsendable(f"a task's headers: AMQP cannot hold this {type(value).__name__}")
