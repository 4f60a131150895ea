"""The RabbitMQ sink's configuration keys."""

import re
from typing import Annotated, ClassVar, Final, Literal, Self

from pydantic import Field, ValidationInfo, field_validator, model_validator

from sinks.quantities import Seconds
from sinks.rabbitmq.properties import Properties
from sinks.shared.envelopes.celery_client import ContentTypes
from sinks.shared.envelopes.cloudevents import Source
from sinks.shared.names import NAMING_KEYS, NamingOptions
from sinks.shared.pipelined.options import BrokerOptions, Location, Scheme
from sinks.template import Template

MAX_NAME_BYTES: Final = 255
"""The maximum size in bytes of an AMQP short string, the type of names, routing keys and most properties."""
EXPECTED_EXCHANGE: Final = (
    f"an exchange's name of at most {MAX_NAME_BYTES} bytes, and none of RabbitMQ's or Celery's own"
)
_RESERVED_EXCHANGE: Final = re.compile(r"celeryev|.*\.pidbox|amq\.rabbitmq\..*|amq\.default", re.DOTALL)
"""Matches the exchanges for Celery's events and remote control, RabbitMQ's logs and traces, and `amq.default`."""


def is_exchange_for_messages(name: str) -> bool:
    """Return whether a writer may choose the exchange of this name."""
    return len(name.encode()) <= MAX_NAME_BYTES and not _RESERVED_EXCHANGE.fullmatch(name)


class RabbitMqOptions(NamingOptions, BrokerOptions):
    """The settings of a RabbitMQ sink. See docs/sinks/rabbitmq.md.

    The scheme of `url` is `amqp://`, or `amqps://` for TLS. Its path is the virtual host.
    """

    schemes: ClassVar = {"amqp": Scheme(5672, tls=False), "amqps": Scheme(5671, tls=True)}
    url_forms: ClassVar = (
        "a RabbitMQ URL without a query: amqp://user:password@host:port/vhost (amqps for TLS; host:port,host:port for "
        "a cluster; special characters percent-encoded)"
    )

    exchange: str = ""
    """The exchange's name, or a template of it. The default exchange, `""`, routes to the queue that the routing key
    names."""
    routing_key: Template | None = None
    """The template of the routing key. Default: `"{kind}"`, and for Celery `"{header.queue:celery}"`."""
    envelope: Literal["raw", "cloudevents", "cloudevents-structured", "celery"] = "raw"
    """The format in which a message is sent. See docs/sinks/envelopes.md."""
    source: Source = None
    """With a CloudEvents envelope, the events' attribute `source`."""
    json_types: tuple[str, ...] = ()
    """For Celery: further `__type__` values that its workers have registered."""
    content_types: ContentTypes = ()
    """For Celery: the content types that a task may use, besides `application/json`."""
    heartbeat: Annotated[Seconds, Field(le=65_535)] | None = None
    """The heartbeat timeout; 0 turns heartbeats off. Default: the server's."""
    properties: Properties = Properties()
    """The AMQP properties of each message."""
    unroutable: Literal["wait", "drop"] = "wait"
    """What becomes of a message that no queue is bound for.

    It waits in the outbox, or with `"drop"` counts as delivered. `"drop"` needs a named `exchange`, and is refused with
    the Celery envelope.
    """

    @classmethod
    def check_location(cls, location: Location) -> None:
        if len(location.path.encode()) > MAX_NAME_BYTES or (location.user is None) != (location.password is None):
            raise ValueError("a long virtual host, or a user without a password")

    @field_validator("exchange")
    @classmethod
    def _check_exchange(cls, exchange: str) -> str:
        if "{" in exchange:
            template = Template(exchange)
            if template.constant is not None or not is_exchange_for_messages(template.example()):
                raise ValueError(f"a template with a placeholder that gives {EXPECTED_EXCHANGE}")
        elif len(exchange.encode()) > MAX_NAME_BYTES:
            raise ValueError(f"the name of an exchange, of at most {MAX_NAME_BYTES} bytes, or a template")
        # RabbitMQ's tools call the default exchange "amq.default", but publishers must use the empty name.
        return "" if exchange == "amq.default" else exchange

    @field_validator("json_types", "content_types")
    @classmethod
    def _only_for_celery(cls, types: tuple[str, ...], info: ValidationInfo) -> tuple[str, ...]:
        if types and info.data.get("envelope", "celery") != "celery":
            raise ValueError(f'no {info.field_name} unless envelope = "celery"')
        return types

    @model_validator(mode="after")
    def _names_only_for_celery(self) -> Self:
        keys = [key for key in NAMING_KEYS if getattr(self, key) != NamingOptions.model_fields[key].default]
        if keys and self.envelope != "celery":
            raise ValueError(f'no {keys[0]} unless envelope = "celery"')
        return self

    @field_validator("properties")
    @classmethod
    def _check_properties(cls, properties: Properties, info: ValidationInfo) -> Properties:
        if info.data.get("envelope") == "celery" and (properties.correlation_id or properties.reply_to):
            raise ValueError('no correlation_id or reply_to with envelope = "celery", which sets both')
        return properties

    @field_validator("unroutable")
    @classmethod
    def _drops_only_events(cls, unroutable: str, info: ValidationInfo) -> str:
        if unroutable == "drop" and (info.data.get("exchange") == "" or info.data.get("envelope") == "celery"):
            raise ValueError('"drop" only for events to a named exchange: a missing queue would lose its jobs')
        return unroutable

    @property
    def exchange_template(self) -> Template | None:
        """The template in `exchange`; None if all messages have the same exchange."""
        return Template(self.exchange) if "{" in self.exchange else None

    @property
    def routing(self) -> Template:
        """`routing_key`, or its default."""
        return self.routing_key or Template("{header.queue:celery}" if self.envelope == "celery" else "{kind}")

    @property
    def virtual_host(self) -> str:
        return self.location.path or "/"
