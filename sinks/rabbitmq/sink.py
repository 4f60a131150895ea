"""The sink for RabbitMQ.

Delivery is at least once: a duplicate reaches consumers, with the same `message_id` property. Every message is
persistent and mandatory, and is delivered when the broker has confirmed it and not returned it. The sink declares
nothing. `publications.py` encodes messages, `connection.py` publishes them, and `errors.py` classifies refusals.

A returned message is dropped only on request, because RabbitMQ returns it in the same way whether nobody subscribes or
a binding is merely not deployed yet.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from sinks.base import BadOption, Batch, Message, Outcome, SinkConfig, SinkUnavailable
from sinks.doctor import NOT_CHECKED, Backlog, Examined, Finding
from sinks.rabbitmq.connection import RabbitConnection, Refused
from sinks.rabbitmq.doctor import examine_publishing, examine_queue
from sinks.rabbitmq.errors import DROPPED
from sinks.rabbitmq.options import MAX_NAME_BYTES, RabbitMqOptions
from sinks.rabbitmq.publications import VIA, Publication, PublicationMaker
from sinks.references import Referring
from sinks.shared.pipelined.options import Address
from sinks.shared.pipelined.sink import PipelinedSink
from sinks.window import Load, Measured, Wanted


class RabbitMqSink(PipelinedSink[RabbitMqOptions, Publication, RabbitConnection], Measured, Examined, Referring):
    """The sink of `type = "rabbitmq"`. Its destinations are routing keys, each of one exchange."""

    Options = RabbitMqOptions
    measures = frozenset({"depth", "queues"})

    def __init__(self, config: SinkConfig[RabbitMqOptions]) -> None:
        super().__init__(config)
        self._maker = PublicationMaker(config)
        self._dropped_count = 0

    def send(self, batch: Batch) -> Sequence[Outcome]:
        outcomes = super().send(batch)
        if self.config.options.unroutable == "drop":
            self._dropped_count += sum(outcome is DROPPED for outcome in outcomes)
        return outcomes

    @property
    def messages_dropped(self) -> int:
        return self._dropped_count

    @classmethod
    def takes_hand_over(cls, options: RabbitMqOptions) -> bool:
        return options.envelope == "celery"

    @classmethod
    def orders_by_default(cls, options: RabbitMqOptions, client: Mapping[str, Any]) -> bool:
        return options.envelope != "celery"

    def fingerprint(self) -> str:
        options = self.config.options
        location = f"{options.location.servers} vhost {options.virtual_host}"
        return f'rabbitmq {location} exchange "{options.exchange}" routing key {options.routing}'

    @property
    def sole_destination(self) -> str | None:
        options = self.config.options
        return None if options.exchange_template else options.routing.constant

    def destination(self, message: Message) -> str | None:
        return self._maker.destination_of(message)

    def new_connection(self, address: Address) -> RabbitConnection:
        return RabbitConnection(self.config, address)

    def encode(self, message: Message, position: int) -> Publication:
        return self._maker.make(message, position)

    def check_references(self) -> None:
        if self.config.options.envelope == "celery":
            raise BadOption("large_payloads", 'no such table with envelope = "celery": workers cannot fetch a task')

    def body_of(self, message: Message) -> bytes:
        return self.encode(message, 0).body

    def check_window(self, wanted: Wanted) -> None:
        if not wanted.queues and (self.config.options.exchange or not self.sole_destination):
            raise BadOption("window.queues", "the queues to count, because bindings or messages choose them")
        if not all(0 < len(name.encode()) <= MAX_NAME_BYTES for name in wanted.queues):
            raise BadOption("window.queues", f"names of 1 to {MAX_NAME_BYTES} bytes")

    def load(self, wanted: Wanted) -> Load:
        return Load(self.call(partial(_depth, {*wanted.queues} or {self.sole_destination or ""})))

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        options = self.config.options
        if options.exchange_template:
            yield NOT_CHECKED.found("bindings, queues, and exchanges for which no message waits: AMQP cannot list them")
            parts = [name.rpartition(VIA) for name in backlog.destinations]
            addresses = [(exchange, key) for key, via, exchange in parts if via]
            yield from self.call(partial(examine_publishing, options=options, addresses=addresses))
            return
        destinations = [name for name in backlog.destinations if VIA not in name]
        if len(destinations) < len(backlog.destinations):
            yield NOT_CHECKED.found("the exchanges that tasks name, and their bindings: AMQP cannot list them")
        if options.exchange:
            yield NOT_CHECKED.found(f'the bindings and queues of exchange "{options.exchange}": AMQP cannot list them')
        elif not backlog.destinations:
            yield NOT_CHECKED.found("queues: they depend on the messages, and no message is waiting")
        for queue in () if options.exchange else destinations:
            yield from self.call(partial(examine_queue, options=options, name=queue))
        # Check publishing last, because during an alarm the broker blocks a connection as soon as it publishes.
        addresses = [(options.exchange, key) for key in destinations or [""]]
        yield from self.call(partial(examine_publishing, options=options, addresses=addresses))


async def _depth(queues: Collection[str], connection: RabbitConnection) -> int:
    try:
        queue_states = [await connection.request("queue_declare", queue=queue, passive=True) for queue in queues]
    except Refused as error:
        raise SinkUnavailable(str(error), unknown=False) from None
    return sum(queue.message_count for queue in queue_states)
