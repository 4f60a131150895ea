"""The `properties` setting: templates for optional AMQP properties."""

import math
import re
from contextlib import suppress
from typing import Any, Final

from pydantic import ValidationInfo, field_validator

from sinks.base import Message, SinkOptions, Unsendable
from sinks.quantities import LONGEST, parse_duration
from sinks.template import Template, TemplateError

DIRECT_REPLY: Final = "amq.rabbitmq.reply-to"
"""The direct reply-to address. RabbitMQ closes a channel that uses it without consuming replies, and that would
duplicate the channel's unconfirmed messages.
"""

_NUMBER: Final = re.compile(r"\s*([0-9]{1,15})(?:\.0+)?\s*")


class Properties(SinkOptions):
    """The templates of AMQP properties. A property is omitted if the message has no value for its template."""

    priority: Template | None = None
    """The priority in the queue, from 0 to 255.

    A classic queue needs `x-max-priority`. It is independent of the priority in the outbox, and lets a message overtake
    others with the same key.
    """
    expiration: Template | None = None
    """A duration with a unit, counted from the message's arrival in the queue.

    A number without a unit in a message's header means milliseconds, as in AMQP.
    """
    correlation_id: Template | None = None
    """The id that links a reply to its request, of up to 255 bytes."""
    reply_to: Template | None = None
    """The queue for replies, of up to 255 bytes.

    It cannot be `amq.rabbitmq.reply-to`, because the relay consumes no replies.
    """

    @field_validator("priority", "expiration", mode="before")
    @classmethod
    def _number_as_text(cls, value: object) -> object:
        return str(value) if type(value) is int else value

    @field_validator("*")
    @classmethod
    def _check_fixed_parts(cls, template: Template | None, info: ValidationInfo) -> Template | None:
        name = str(info.field_name)
        if template is None:
            return None
        if name == "expiration" and _NUMBER.fullmatch(template.text):
            raise ValueError('a duration with a unit, such as "60s": AMQP counts milliseconds, and other keys seconds')
        # Replace each placeholder that has no default with "1", which is valid in every property.
        example = re.sub(r"\{[^{}:]*\}", "1", template.text)
        if not re.fullmatch(r"\{[^{}]*:\}", example):
            _parse_property(name, Template(example).example())
        return template

    @property
    def templates(self) -> dict[str, Template]:
        return {name: template for name, template in self if template is not None}


def properties_of(message: Message, templates: dict[str, Template], sink: str) -> dict[str, Any]:
    """Return a message's properties by the names of AMQP. Raises `Unsendable` for a value that RabbitMQ refuses."""
    properties = {}
    for name, template in templates.items():
        try:
            properties[name] = _parse_property(name, template.render(message, sink))
        except TemplateError as error:
            headers = [field.removeprefix("header.") for field in template.places if field.startswith("header.")]
            if any(isinstance(message.headers.get(header), list | dict) for header in headers):
                raise Unsendable(f"properties.{name}: {error}") from None
        except ValueError as error:
            raise Unsendable(f'properties.{name}: expected "{template}" to give {error}') from None
    return properties


def _parse_property(name: str, text: str) -> int | str:
    """Convert a property's text to the value that pika needs. Raises `ValueError`, which describes valid values."""
    number = _NUMBER.fullmatch(text)
    if name == "priority":
        if number is None or int(number[1]) > 255:
            raise ValueError("a whole number from 0 to 255")
        return int(number[1])
    if name == "expiration":
        if number and int(number[1]) <= LONGEST * 1000:
            return str(int(number[1]))
        if re.search("[A-Za-z:]", text):
            with suppress(ValueError):
                return str(math.ceil(round(parse_duration(text) * 1000, 3)))
        raise ValueError('whole milliseconds or a duration such as "60s", of at most ten years')
    if len(text.encode(errors="surrogatepass")) > 255:
        raise ValueError("at most 255 bytes")
    if name == "reply_to" and text == DIRECT_REPLY:
        raise ValueError(f"a queue's name, and not {DIRECT_REPLY}: the relay consumes no replies")
    return text
