"""A connection to RabbitMQ that publishes with confirms, many at a time.

A channel error does not say which message caused it, and outstanding confirms are lost with the channel. To find the
faulty message, the sink publishes the unconfirmed messages one by one until the error recurs. That can duplicate the
messages before it. To make this rare, a message that is likely to be refused is published alone from the start.

A connection that the broker has blocked is kept. When its alarm ends, the broker reads what is in a blocked socket,
even a closed one. So a new connection for each probe would deliver one more copy of the probe's messages.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Sequence
from itertools import takewhile
from typing import Any, Final

import pika
from pika.adapters.asyncio_connection import AsyncioConnection
from pika.channel import Channel
from pika.credentials import ExternalCredentials, PlainCredentials
from pika.exceptions import ChannelClosedByBroker
from pika.spec import Basic

from sinks.base import DELIVERED, Defer, Outcome, Reject, Retry, SinkConfig, SinkUnavailable
from sinks.rabbitmq import errors
from sinks.rabbitmq.options import RabbitMqOptions
from sinks.rabbitmq.publications import Publication
from sinks.shared.pipelined.connection import Connection, Paused, Transfer, in_slices
from sinks.shared.pipelined.options import Address

LARGE_MESSAGE_BYTES: Final = 2**20
"""The size in bytes from which a message is published alone. RabbitMQ's default limit is 16 MiB, before 4.0 128 MiB."""
MAX_DENIED_KEYS: Final = 10_000


class Refused(Exception):
    """The broker answered a request by closing its channel."""

    def __init__(self, refusal: ChannelClosedByBroker) -> None:
        super().__init__(refusal.reply_text)
        self.code = refusal.reply_code
        self.about_a_message = errors.is_about_a_message(refusal)


class RabbitConnection(Connection[Publication]):
    """A connection with one channel for publishing, and one for other requests."""

    _pika: AsyncioConnection

    def __init__(self, config: SinkConfig[RabbitMqOptions], address: Address) -> None:
        super().__init__()
        # pika logs each failure several times, with tracebacks and pieces of frames. The relay logs the reason once.
        logging.getLogger("pika").setLevel(logging.CRITICAL + 1)
        self._parameters = _parameters(config, address)
        self._drop_unroutable = config.options.unroutable == "drop"
        self._exchange = None if config.options.exchange_template else config.options.exchange
        """The sink's fixed exchange, whose absence makes the whole sink unavailable. None if it is a template."""
        self._working_exchanges = {self._exchange}
        """The sink's exchange, and all exchanges that have accepted a message on this connection."""
        self._publisher: _Publisher | None = None
        self._request_channel: _Channel | None = None
        self._denied_keys: set[str] = set()
        self._large_message_bytes = LARGE_MESSAGE_BYTES
        self.blocked: str | None = None
        """The reason why the broker has blocked this connection, such as "low on memory", or None."""

    async def open(self) -> None:
        connection = self._pika = AsyncioConnection(
            self._parameters, self.wake, self._on_closed, self._on_closed, asyncio.get_running_loop()
        )
        await self.until(lambda: connection.is_open)
        connection.add_on_connection_blocked_callback(
            lambda _, frame: self._set_blocked(str(frame.method.reason or "an alarm"))
        )
        connection.add_on_connection_unblocked_callback(lambda *_: self._set_blocked(None))

    async def publish(self, wave: Sequence[Publication], transfer: Transfer) -> None:
        # A larger frame would end the connection. The margin is for what the broker adds on delivery, such as x-death.
        limit = self._pika.params.frame_max - 1024
        pending: deque[Publication] = deque()
        for message in wave:
            if message.header_bytes > limit:
                transfer.answered(
                    message, Reject(f"headers of {message.header_bytes:,} bytes: frame_max allows {limit:,}")
                )
            elif message.early_s:
                transfer.answered(message, Retry("the task waits for its eta", message.early_s, counted=False))
            else:
                pending.append(message)
        is_isolating = False
        while pending:
            part = [pending.popleft()]
            while pending and not (
                is_isolating or self._is_likely_refused(part[0]) or self._is_likely_refused(pending[0])
            ):
                part.append(pending.popleft())
            if refusal := await self._publish_part(part, transfer):
                unconfirmed = [message for message in part if message.position in transfer.in_flight]
                is_isolating = len(unconfirmed) > 1
                if is_isolating:
                    transfer.give_up()
                    pending.extendleft(reversed(unconfirmed))
                else:
                    transfer.answered(unconfirmed[0], self._record_refusal(unconfirmed[0], refusal))
            elif transfer.outcomes[part[0].position] == DELIVERED:
                self._denied_keys.discard(part[0].destination)
                self._working_exchanges.add(part[0].exchange)
            if pending and not transfer.may_publish():
                return

    async def ping(self) -> bool:
        if self.blocked:
            return False
        await self.request("basic_qos", prefetch_count=0)
        return True

    async def request(self, method: str, **arguments: Any) -> Any:
        """Call a method of pika's `Channel`, and return the broker's answer. Raises `Refused` for a channel error."""
        if self._request_channel is None or not self._request_channel.pika.is_open:
            self._request_channel = await self._new_channel()
        return await self._request_channel.request(method, **arguments)

    async def try_publish(self, exchange: str, routing_key: str) -> None:
        """Publish an empty message in a transaction, and roll that back. Afterwards `blocked` shows an alarm.

        RabbitMQ checks the exchange and the permissions at once, but passes a message to queues only on commit.

        Raises:
            Refused: RabbitMQ would refuse a real message too.
        """
        channel = await self._new_channel()
        await channel.request("tx_select")
        if channel.pika.is_open:
            channel.pika.basic_publish(exchange, routing_key, b"")
            channel.pika.tx_rollback(callback=lambda _: channel.pika.close())
        await self.until(lambda: channel.pika.is_closed or self.blocked)
        if channel.refusal is not None:
            raise Refused(channel.refusal)

    async def _new_channel(self) -> _Channel:
        if not self._pika.is_open:
            await self.until(lambda: False)  # This raises the error that closed the connection.
        channel = _Channel(self, self._pika.channel(on_open_callback=self.wake))
        await self.until(lambda: channel.pika.is_open)
        return channel

    async def close(self) -> None:
        if not (self._pika.is_closing or self._pika.is_closed):
            self._pika.close()
        while not self._pika.is_closed:
            self._changed.clear()
            await self._changed.wait()

    async def _publish_part(self, part: list[Publication], transfer: Transfer) -> ChannelClosedByBroker | None:
        """Publish messages, and wait for their confirms. Return the channel error that a message caused, if any."""
        self._raise_if_blocked()
        if self._publisher is None or not self._publisher.channel.pika.is_open:
            self._publisher = _Publisher(await self._new_channel(), drop_unroutable=self._drop_unroutable)
            await self._publisher.start()
        publisher = self._publisher
        channel = publisher.channel
        transfer.publishing(part)
        try:
            async for chunk in in_slices(part):
                publisher.publish(chunk, transfer)
            is_answered = await self.until(lambda: not transfer.in_flight or channel.refusal, transfer.answers_end)
        finally:
            publisher.forget()
        if not is_answered:
            # Close the channel, so that a late channel error is not blamed on a later message.
            channel.pika.close()
            self._raise_if_blocked()
            await self.ping()
            transfer.defer_unanswered(errors.UNCONFIRMED)
        elif transfer.in_flight and channel.refusal:
            if not errors.is_about_a_message(channel.refusal) and all(
                message.exchange == self._exchange for message in part
            ):
                raise SinkUnavailable(channel.refusal.reply_text, unknown=False)
            return channel.refusal
        return None

    def _is_likely_refused(self, message: Publication) -> bool:
        is_new_exchange = message.exchange not in self._working_exchanges
        return (
            is_new_exchange
            or len(message.body) >= self._large_message_bytes
            or message.destination in self._denied_keys
        )

    def _record_refusal(self, message: Publication, refusal: ChannelClosedByBroker) -> Outcome:
        outcome = errors.outcome_of(refusal, message.destination)
        if isinstance(outcome, Defer) and len(self._denied_keys) < MAX_DENIED_KEYS:
            self._denied_keys.add(message.destination)
        elif limit := errors.size_limit_in(refusal):
            self._large_message_bytes = min(self._large_message_bytes, limit)
        return outcome

    def _raise_if_blocked(self) -> None:
        # `Paused` keeps the connection open. With a new connection for each probe, every probe would leave another copy
        # in a socket that the broker reads later.
        if self.blocked:
            raise Paused(f"RabbitMQ blocks publishers: {self.blocked}")

    def _set_blocked(self, reason: str | None) -> None:
        self.blocked = reason
        self.wake()

    def _on_closed(self, connection: object, error: BaseException) -> None:
        self.fail(errors.describe(error))


class _Channel:
    """A channel of pika, and the error with which the broker closed it."""

    def __init__(self, connection: RabbitConnection, channel: Channel) -> None:
        self.connection = connection
        self.pika = channel
        self.refusal: ChannelClosedByBroker | None = None
        channel.add_on_close_callback(self._on_closed)

    async def request(self, method: str, **arguments: Any) -> Any:
        """Call a method of pika's `Channel`, and return the broker's answer. Raises `Refused` for a channel error."""
        replies: list[Any] = []

        def on_reply(frame: Any) -> None:
            replies.append(frame.method)
            self.connection.wake()

        if self.pika.is_open:
            getattr(self.pika, method)(callback=on_reply, **arguments)
        await self.connection.until(lambda: replies or self.refusal)
        if self.refusal is not None:
            raise Refused(self.refusal)
        return replies[0]

    def _on_closed(self, channel: object, error: Exception) -> None:
        if isinstance(error, ChannelClosedByBroker):
            self.refusal = error
        self.connection.wake()


class _Publisher:
    """A channel in confirm mode. It matches the broker's answers with the messages.

    With `drop_unroutable`, a message that the broker returns as unroutable counts as delivered.
    """

    def __init__(self, channel: _Channel, *, drop_unroutable: bool) -> None:
        self.channel = channel
        self._drop_unroutable = drop_unroutable
        self._last_tag = 0
        self._unconfirmed: dict[int, tuple[Publication, Transfer]] = {}
        """The messages by delivery tag, in rising order."""
        self._returned: set[tuple[object, ...]] = set()
        """The `_identity` of returned messages. A return has no tag, and precedes its `basic.ack`."""

    async def start(self) -> None:
        self.channel.pika.add_on_return_callback(self._on_return)
        await self.channel.request("confirm_delivery", ack_nack_callback=self._on_confirm)

    def publish(self, part: Sequence[Publication], transfer: Transfer) -> None:
        channel = self.channel.pika
        if not channel.is_open:
            return
        for message in part:
            channel.basic_publish(
                message.exchange, message.routing_key, message.body, message.properties, mandatory=True
            )
            self._last_tag += 1
            self._unconfirmed[self._last_tag] = message, transfer

    def forget(self) -> None:
        """Ignore any late confirms and returns for the messages published so far."""
        self._unconfirmed.clear()
        self._returned.clear()

    def _on_return(self, channel: object, method: Any, properties: pika.BasicProperties, body: bytes) -> None:
        self._returned.add(_identity(method, properties))

    def _on_confirm(self, frame: Any) -> None:
        method = frame.method
        confirmed_tag = method.delivery_tag
        if method.multiple:
            tags = list(takewhile(lambda tag: tag <= confirmed_tag, self._unconfirmed))
        else:
            tags = [confirmed_tag]
        for tag in tags:
            if tag not in self._unconfirmed:
                continue
            message, transfer = self._unconfirmed.pop(tag)
            if isinstance(method, Basic.Nack):
                transfer.mark_in_doubt([message])  # Other queues of the exchange may have accepted the message.
                transfer.answered(message, Defer(errors.NACKED, message.destination))
            elif not (self._returned and _identity(message, message.properties) in self._returned):
                transfer.answered(message, DELIVERED)
            elif self._drop_unroutable:
                transfer.answered(message, errors.DROPPED, "dropped as unroutable")
            else:
                transfer.answered(message, Defer(errors.unroutable(message.exchange), message.destination))
        if not self._unconfirmed:
            self.channel.connection.wake()


def _identity(address: Publication | Basic.Return, properties: pika.BasicProperties) -> tuple[object, ...]:
    """Return the fields that identify a returned message. Tasks from Celery's client have no `message_id`."""
    return properties.message_id, properties.correlation_id, address.exchange, address.routing_key


def _parameters(config: SinkConfig[RabbitMqOptions], address: Address) -> pika.ConnectionParameters:
    options = config.options
    location = options.location
    parameters = pika.ConnectionParameters(
        host=address.host,
        port=address.port,
        virtual_host=options.virtual_host,
        heartbeat=None if options.heartbeat is None else math.ceil(options.heartbeat),
        # These limits are a backstop, because the sink's own deadline comes first.
        socket_timeout=config.send_timeout,
        stack_timeout=config.send_timeout,
        client_properties={"connection_name": f"outbox-relay {config.name}"},
    )
    if context := options.tls_context():
        parameters.ssl_options = pika.SSLOptions(context, address.host)
    if location.user is not None:
        parameters.credentials = PlainCredentials(location.user, location.password or "")
    elif options.cert_file:
        parameters.credentials = ExternalCredentials()
    return parameters
