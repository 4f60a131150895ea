"""Encodes a message as a Celery task, as kombu's SQS transport does: `envelope = "celery"`."""

import json
from base64 import b64encode
from contextlib import suppress
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, Field

from sinks.base import Message, SinkConfig, Unsendable
from sinks.shared.aws.attributes import ILLEGAL, MAX_ATTRIBUTES
from sinks.shared.aws.entries import Entry, NotYet, legal_group
from sinks.shared.envelopes.celery import early_s, named, validate
from sinks.shared.envelopes.celery_checks import decode
from sinks.shared.envelopes.celery_client import ClientHeader, client_header
from sinks.shared.envelopes.kombu import CHOSEN_BY_TASK, document_of, text_of
from sinks.sqs.entries import LONGEST_DELAY_S, EntryMaker
from sinks.sqs.options import QUEUE_FORMS, SqsOptions, is_address, is_queue, queue_for_celery
from sinks.wire import destination_of, quoted


class _Attribute(BaseModel):
    model_config = ConfigDict(extra="forbid")

    DataType: str
    StringValue: str | None = None
    BinaryValue: bytes | None = None


class _SqsProperties(BaseModel):
    """The options of `apply_async` that kombu passes on to SQS."""

    MessageGroupId: str | None = None
    MessageDeduplicationId: str | None = None
    DelaySeconds: Annotated[float, Field(allow_inf_nan=False)] | None = None
    delay_seconds: Annotated[float, Field(allow_inf_nan=False)] | None = None
    message_attributes: dict[str, _Attribute] = Field(default={}, max_length=MAX_ATTRIBUTES)


class TaskMaker(EntryMaker):
    """Encodes messages as `SendMessageBatch` entries that a Celery worker can read."""

    def __init__(self, config: SinkConfig[SqsOptions]) -> None:
        super().__init__(config)
        self._options = config.options

    def destination_of(self, message: Message) -> str:
        return self._queues(message, client_header(message))[0]

    def make(self, message: Message, position: int, claimed_us: int) -> Entry:
        client = client_header(message)
        options = self._options
        destination, queue = self._queues(message, client)
        document = document_of(
            named(message, options),
            client,
            queue,
            keeps_route=options.queue == CHOSEN_BY_TASK,
            json_types=options.json_types,
            content_types=options.content_types,
        )
        # An ordered sink does not hold back an early task, because the later messages of its key would wait too.
        wait_s = 0.0 if self._config.ordered else early_s(message, document["headers"])
        if wait_s:
            raise NotYet(wait_s)
        fields = self._fields(message, document["properties"], fifo=destination.endswith(".fifo"))
        document["properties"].pop("message_attributes", None)
        text = text_of(document, client)
        body = text if client and not client.base64 else b64encode(text)
        size = len(body) + _size_of(fields.get("MessageAttributes", {}))
        return Entry(position, destination, size, {self.body_field: body.decode(), **fields})

    def fifo_group(self, message: Message) -> str | None:
        with suppress(Unsendable, NotYet):  # The task may name its group.
            return str(self.make(message, 0, message.created_us).fields["MessageGroupId"])
        return None

    def _queues(self, message: Message, client: ClientHeader | None) -> tuple[str, str]:
        """Return a task's queue in SQS, and Celery's name for that queue. May raise `Unsendable`."""
        if client and client.broadcast:
            raise Unsendable("a broadcast: expected a sink for Redis")
        name = self._queue.render(message, self._config.name)
        prefix = self._options.prefix
        url = None
        if client and self._queue == CHOSEN_BY_TASK:
            if client.prefix is not None:
                prefix = client.prefix
            url = client.queue_url
        queue = destination_of(message, url or queue_for_celery(name, prefix))
        if not is_queue(queue):
            raise Unsendable(f"queue: expected {QUEUE_FORMS}, got {quoted(queue)}")
        if is_address(name):
            # Use the task's queue name, because only the workers' `predefined_queues` map a URL to a name.
            name = CHOSEN_BY_TASK.render(message, self._config.name)
        return self._in_region(queue), destination_of(message, name)

    def _fields(self, message: Message, properties: dict[str, Any], *, fifo: bool) -> dict[str, Any]:
        """Return an entry's fields other than its body."""
        raw_options = {
            name: properties[name] for name in _SqsProperties.model_fields if properties.get(name) is not None
        }
        decoded_options = decode(json.dumps(raw_options).encode(), (), 'header "celery.properties"')
        task_options = validate(_SqsProperties, decoded_options, 'header "celery.properties{}"')
        fields: dict[str, Any] = {}
        if task_options.message_attributes:
            fields["MessageAttributes"] = task_options.model_dump(exclude_none=True)["message_attributes"]
        # As with kombu, tasks without a group share the group "default", and so keep their order.
        shares_group = fifo and not (self._options.group or message.key)
        default_group = "default" if shares_group else self._group_of(message, fifo)
        if group := task_options.MessageGroupId or default_group:
            fields["MessageGroupId"] = legal_group(group)
        delay = task_options.DelaySeconds if task_options.delay_seconds is None else task_options.delay_seconds
        if fifo:
            # Use the delivery tag, because a retry has the same message_id as its task, and SQS would drop it as a
            # duplicate.
            fields["MessageDeduplicationId"] = legal_group(
                task_options.MessageDeduplicationId or properties["delivery_tag"]
            )
        elif delay is not None:
            fields["DelaySeconds"] = max(0, min(int(delay), LONGEST_DELAY_S))
        return fields


def _size_of(attributes: dict[str, dict[str, Any]]) -> int:
    """Return the bytes of a task's attributes, as SQS counts them. Raises `Unsendable` for a forbidden character."""
    parts = [part for name, attribute in attributes.items() for part in (name, *attribute.values())]
    if any(isinstance(part, str) and ILLEGAL.search(part) for part in parts):
        raise Unsendable('header "celery.properties.message_attributes": expected only characters that SQS takes')
    return sum(len(part.encode() if isinstance(part, str) else part) for part in parts)
