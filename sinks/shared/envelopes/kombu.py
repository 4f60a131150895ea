"""The JSON document in which Celery's library kombu wraps a task for a broker without AMQP: Redis or SQS."""

import json
from base64 import b64encode
from collections.abc import Collection
from typing import Any, Final

from sinks.base import Message
from sinks.shared.envelopes.celery import task_id_of, to_task
from sinks.shared.envelopes.celery_client import JSON, ClientHeader, client_task
from sinks.template import Template
from sinks.wire import digits_kept

CHOSEN_BY_TASK: Final = Template("{header.queue:celery}")
"""The default of a Celery sink's `queue`."""


def document_of(
    message: Message,
    client: ClientHeader | None,
    queue: str,
    *,
    keeps_route: bool,
    json_types: Collection[str],
    content_types: Collection[str],
) -> dict[str, Any]:
    """Return the document of a task for the Celery queue `queue`, or raise `Unsendable`.

    `keeps_route` is False if the sink has chosen that queue in place of the task's own.
    """
    # A Celery worker uses this route for retries, and to requeue the tasks that it has not run when it stops.
    route = {"exchange": "", "routing_key": queue}
    properties: dict[str, Any]
    if client is None:
        task_id = task_id_of(message)
        headers, body, reply_to = to_task(message, task_id, json_types)
        properties = {"correlation_id": task_id, "reply_to": reply_to, "delivery_mode": 2}
        properties |= {"delivery_info": route, "priority": 0}
    else:
        headers, properties, body = client_task(message, client, json_types, content_types)
        if client.exchange and keeps_route:
            route = {"exchange": client.exchange, "routing_key": client.routing_key}
        properties["delivery_info"] = route
    return {
        "body": b64encode(body).decode(),
        "content-encoding": client.content_encoding if client else "utf-8",
        "content-type": client.content_type if client else JSON,
        "headers": headers,
        # Workers track unacknowledged tasks by the delivery tag. It includes the row's id, because two rows may share a
        # message_id.
        "properties": {**properties, "body_encoding": "base64", "delivery_tag": f"{message.message_id}-{message.id}"},
    }


def text_of(document: dict[str, Any], client: ClientHeader | None) -> bytes:
    """Return a document as JSON. For a task that Celery's client built, the bytes are the same as kombu's."""
    return (json.dumps(document) if client else digits_kept(document)).encode()
