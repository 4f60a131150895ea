"""Tasks that Celery's own client has built, as `relay.celery` writes them. Sinks check them and send them unchanged.

Releases that do not know this format reject it, because their header `celery` allows no field `client`.
"""

import bz2
import json
import lzma
import zlib
from collections.abc import Callable, Collection, Mapping
from typing import Annotated, Any, Final, Literal, NamedTuple

from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from sinks.base import REPLAY, SHADOW, Message, Unsendable
from sinks.shared.envelopes.celery import TaskHeaders, validate, whole_body, with_due_time
from sinks.shared.envelopes.celery_checks import decode
from sinks.wire import quoted, replay_of

JSON: Final = "application/json"
_COMPRESSORS: Final[Mapping[str, Callable[[bytes], bytes]]] = {
    "application/x-gzip": zlib.compress,
    "application/x-bz2": bz2.compress,
    "application/x-lzma": lzma.compress,
}
"""The standard library's compressors, by kombu's names. A task that asks for another one is sent uncompressed."""


def _check_content_types(types: tuple[str, ...]) -> tuple[str, ...]:
    if {"", "pickle", "msgpack", "yaml", "auth"} & {*types}:
        raise ValueError('content types, not names of serializers: "application/x-python-serialize" for pickle')
    return types


ContentTypes = Annotated[tuple[str, ...], AfterValidator(_check_content_types)]
"""The type of the option `content_types`, which lists the formats that a task's body may have besides JSON. It is empty
by default, so that a writer cannot make a worker load a pickle.
"""


class ClientHeader(BaseModel):
    """The schema of the header `celery` of such a task."""

    model_config = ConfigDict(strict=True, extra="forbid")

    client: Literal[1]
    """The version of this format."""
    headers: str
    """The task's headers as JSON text, because `jsonb` would reorder them."""
    properties: str
    """The task's AMQP properties, also as JSON text."""
    content_type: str = JSON
    content_encoding: str = Field(default="utf-8", pattern=r"^[A-Za-z0-9_.-]{1,40}$")
    exchange: str = ""
    routing_key: str = ""
    """The routing key for `exchange`. Without an exchange, the sink's own template chooses the queue."""
    compression: str | None = None
    in_chord: bool = False
    """True for a member of a chord's header, which `relay.cancel_task` leaves to the workers."""
    prefix: str | None = None
    """The application's `global_keyprefix` on Redis, or its `queue_name_prefix` on SQS."""
    list_suffix: str = Field(default="", pattern=r"^([^\r\n]{0,8}[0-9])?$")
    """Redis: the suffix of the queue's key that selects the list for the task's priority."""
    broadcast: bool = False
    """Redis: the header `queue` names a Pub/Sub topic."""
    literal_db: bool = False
    """Redis: that topic's channel has the text `{db}` in place of the database's number."""
    queue_url: str | None = None
    """SQS: the queue's URL in the application's `predefined_queues`."""
    base64: bool = True
    """SQS: the application's `sqs_base64_encoding`."""


class _Properties(BaseModel):
    """The properties that brokers and workers read. Others pass unchecked."""

    model_config = ConfigDict(strict=True)

    correlation_id: str
    reply_to: str | None = None
    delivery_mode: Literal[1, 2] | None = None
    priority: int | str | None = None
    expiration: str = Field(default="0", pattern=r"^[0-9]{1,20}$")


class ClientTask(NamedTuple):
    """The parts of a task. Values in the headers and properties are plain JSON, with kombu's `__type__` undecoded."""

    headers: dict[str, Any]
    properties: dict[str, Any]
    body: bytes


def client_header(message: Message) -> ClientHeader | None:
    """Return the message's header `celery` if Celery's client has built the task. May raise `Unsendable`."""
    header = message.headers.get("celery")
    if not isinstance(header, dict) or "client" not in header:
        return None
    return validate(ClientHeader, header, 'header "celery{}"')


def client_task(
    message: Message, header: ClientHeader, json_types: Collection[str], content_types: Collection[str] = ()
) -> ClientTask:
    """Return the task as its client would have sent it. `json_types` is the sink's option.

    Raises:
        Unsendable: a Celery worker could not read the task, or it is neither JSON nor of one of `content_types`.
    """
    if SHADOW in message.headers:
        raise Unsendable("a shadow copy of a task of Celery's client: its result would replace the real task's")
    headers = _parse_and_validate(TaskHeaders, header.headers, json_types, "headers")
    properties = _parse_and_validate(_Properties, header.properties, json_types, "properties")
    if "id" not in headers:
        raise Unsendable('header "celery.headers.id": field required')
    headers["task"] = message.kind
    if replay := replay_of(message):
        headers[REPLAY] = str(replay)
    body = _body(message, header, content_types)
    if compress := _COMPRESSORS.get(header.compression or ""):
        body = compress(body)
        headers["compression"] = header.compression
    return ClientTask(with_due_time(message, headers), properties, body)


def _body(message: Message, header: ClientHeader, content_types: Collection[str]) -> bytes:
    if header.content_type != JSON:
        if header.content_type not in content_types:
            raise Unsendable(
                f"the task's content type is {quoted(header.content_type)}: add it to the sink's content_types"
            )
        return message.data  # The body is not checked, because decoding it might run the writer's code in the relay.
    # With another encoding, a worker would read another text than the one that is checked here.
    if header.content_encoding.lower() not in ("utf-8", "utf8", "binary", "ascii", "us-ascii"):
        raise Unsendable('header "celery.content_encoding": expected utf-8 for JSON')
    # The application has encoded the body's types, so its workers know them. A body with NaN is stored as bytes.
    return whole_body(message.data, None)


def _parse_and_validate(model: type[BaseModel], text: str, json_types: Collection[str], name: str) -> dict[str, Any]:
    validate(model, decode(text.encode(), json_types, f'header "celery.{name}"'), f'header "celery.{name}{{}}"')
    fields: dict[str, Any] = json.loads(text)
    return fields
