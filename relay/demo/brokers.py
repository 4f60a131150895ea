"""Reads what each broker holds, and compares it with what the demo wrote."""

import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any, Final, NamedTuple
from uuid import UUID

import redis
from confluent_kafka import Consumer, TopicPartition

from relay.config.settings import Route
from relay.demo.servers import Servers, sqs_client
from relay.demo.writers import Transaction
from relay.errors import RelayError
from relay.runtime.terminal import print_table

TOPIC: Final = "orders"
TITLES: Final = ("BROKER", "WRITTEN", "ROLLED BACK", "DELIVERED", "DUPLICATES", "LOST")


def short_id(message_id: UUID | str | None) -> str:
    """Return the first 24 hex digits of a message id, which is the length of a Sidekiq job id."""
    return str(message_id).replace("-", "")[:24]


@dataclass(frozen=True)
class Broker:
    """Read access to one of the demo's four brokers."""

    title: str
    count: Callable[[], int]
    """Returns the number of messages in the broker, by the broker's own count."""
    ids: Callable[[], Iterator[str]]
    """Yields the `short_id` of every copy of a message in the broker. For SQS, this also deletes the messages."""


def _stream(client: Any) -> Broker:
    def ids() -> Iterator[str]:
        return (short_id(fields[b"message_id"].decode()) for _, fields in client.xrange("orders"))

    return Broker("Redis stream", lambda: client.xlen("orders"), ids)


def _sidekiq(client: Any) -> Broker:
    def queues() -> list[bytes]:
        return [b"queue:" + name for name in client.smembers("queues")]

    def ids() -> Iterator[str]:
        return (json.loads(job)["jid"] for queue in queues() for job in client.lrange(queue, 0, -1))

    return Broker("Sidekiq queues", lambda: sum(map(client.llen, queues())), ids)


def _kafka(consumer: Any) -> Broker:
    def partitions() -> list[TopicPartition]:
        numbers = consumer.list_topics(TOPIC, timeout=5.0).topics[TOPIC].partitions
        return [TopicPartition(TOPIC, number, 0) for number in numbers]

    def count() -> int:
        return sum(consumer.get_watermark_offsets(partition, timeout=5.0)[1] for partition in partitions())

    def ids() -> Iterator[str]:
        unread_count = count()
        consumer.assign(partitions())
        while unread_count > 0:
            records = consumer.consume(1000, timeout=5.0)
            if not records:
                return
            unread_count -= len(records)
            yield from (short_id(dict(record.headers())["message_id"].decode()) for record in records)

    return Broker("Kafka topic", count, ids)


def _sqs(url: str) -> Broker:
    client = sqs_client(url.partition("//")[0] + "//" + url.split("/")[2])

    def count() -> int:
        name = "ApproximateNumberOfMessages"
        return int(client.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name])

    def ids() -> Iterator[str]:
        """Receive and delete all messages: SQS has no other way to list them."""
        params = {"MaxNumberOfMessages": 10, "MessageAttributeNames": ["message_id"]}
        while messages := client.receive_message(QueueUrl=url, **params).get("Messages"):
            entries = [
                {"Id": str(index), "ReceiptHandle": message["ReceiptHandle"]} for index, message in enumerate(messages)
            ]
            client.delete_message_batch(QueueUrl=url, Entries=entries)
            yield from (short_id(message["MessageAttributes"]["message_id"]["StringValue"]) for message in messages)

    return Broker("SQS queue", count, ids)


@contextmanager
def connected(servers: Servers, client: redis.Redis) -> Iterator[dict[str, Broker]]:
    """Yield a `Broker` for each of the demo's four sinks, by name. `client` reads the two Redis sinks."""
    with closing(Consumer({"bootstrap.servers": servers.kafka, "group.id": "demo", "log_level": 0})) as consumer:
        yield {"stream": _stream(client), "jobs": _sidekiq(client), "kafka": _kafka(consumer), "sqs": _sqs(servers.sqs)}


class Totals(NamedTuple):
    """The message counts of one broker: a row of the final table."""

    written: int
    """The number of messages that committed transactions wrote for this broker."""
    rolled_back: int
    delivered: int
    """Messages that the broker holds, each counted once."""
    duplicates: int
    """Copies beyond the first of each message."""
    lost: int
    unexpected: int
    """Messages that the broker holds and that no committed transaction wrote."""

    @property
    def adds_up(self) -> bool:
        return self.delivered == self.written and not (self.duplicates or self.lost or self.unexpected)


def messages_for(sink: str, transactions: Sequence[Transaction], routes: Sequence[Route]) -> list[str]:
    """Return the `short_id` of each message in `transactions` that `routes` assign to `sink`. Routes are compared by
    exact kind; patterns and shares are ignored."""
    kinds = {route.kind for route in routes if route.sink == sink}
    return [
        short_id(message.message_id)
        for transaction in transactions
        for message in transaction.messages
        if message.kind in kinds
    ]


def add_up(broker_ids: Iterable[str], written: Sequence[str], rolled_back: Sequence[str]) -> Totals:
    """Return one broker's `Totals`.

    All arguments are short message ids. `broker_ids` has an id for every copy in the broker. `written` and
    `rolled_back` have the ids that committed and rolled-back transactions wrote for this broker.
    """
    copies = Counter(broker_ids)
    return Totals(
        written=len(written),
        rolled_back=len(rolled_back),
        delivered=len(copies),
        duplicates=copies.total() - len(copies),
        lost=len(set(written) - copies.keys()),
        unexpected=len(copies.keys() - set(written)),
    )


def report(broker_totals: Mapping[str, Totals]) -> None:
    """Print the totals as a table. Raise `RelayError` if a broker has lost, duplicate or unexpected messages."""
    # Unexpected messages have no column: they show as more delivered than written.
    print_table(
        TITLES, [(title, *(f"{number:,}" for number in totals[:-1])) for title, totals in broker_totals.items()]
    )
    failed_brokers = [title for title, totals in broker_totals.items() if not totals.adds_up]
    if failed_brokers:
        raise RelayError(f"it does not add up: {', '.join(failed_brokers)}")
