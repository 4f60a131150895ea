"""The places where contestants deliver. Each counts its messages cheaply, and returns their numbers for the check."""

from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Protocol

from confluent_kafka import Consumer, KafkaException, Message, TopicPartition
from confluent_kafka.admin import OffsetSpec  # noqa: TID251 - the request has a long time-out, and no data is at stake

from tests.servers.kafka import QUIET, KafkaCluster
from tests.servers.redis import RedisServer

KEYS = 1000
PARTITIONS = 12
PAYLOAD_BYTES = 300
PAYLOAD = f"""'{{"n":' || n || ',"text":"' || repeat('x', {PAYLOAD_BYTES - 16} - length(n::text)) || '"}}'"""
"""The SQL expression for the JSON text of message number `n`."""
KEY = f"mod(n, {KEYS})::text"
"""The SQL expression for the key of message number `n`."""


def padded_payload(size: int) -> str:
    """Return `PAYLOAD`, extended to `size` bytes with hexadecimal digits that differ in every message."""
    if not (more := size - PAYLOAD_BYTES):
        return PAYLOAD
    digits = "select string_agg(encode(sha512(int8send(n * 65536::bigint + part)), 'hex'), '')"
    digits += f" from generate_series(0, {more // 128}) part"
    return f"overlay({PAYLOAD} placing left(({digits}), {more}) from {PAYLOAD_BYTES - 1} for 0)"


READ_STREAM = """
local numbers, entries = {}, redis.call('XRANGE', KEYS[1], '-', '+', 'COUNT', 10000)
for i, entry in ipairs(entries) do numbers[i] = string.match(table.concat(entry[2]), '"n":(%d+)') end
redis.call('XTRIM', KEYS[1], 'MAXLEN', redis.call('XLEN', KEYS[1]) - #entries)
return table.concat(numbers, ' ')
"""
READ_LIST = """
local numbers = {}
for i, job in ipairs(redis.call('RPOP', KEYS[1], 10000)) do numbers[i] = string.match(job, '"n":(%d+)') end
return table.concat(numbers, ' ')
"""


class Destination(Protocol):
    pids: Sequence[int]
    """The broker's processes; none if there is no broker."""

    def count(self) -> int:
        """Return the number of messages that have arrived since the last `take`."""

    def take(self) -> Sequence[int]:
        """Return the numbers of those messages, each key's in the order of their arrival, and forget them."""


class Topic:
    """A new Kafka topic."""

    def __init__(self, kafka: KafkaCluster, name: str, partitions: int = PARTITIONS) -> None:
        self.name = kafka.new_topic(name, partitions=partitions)
        self.pids = [broker.server.pid for broker in kafka.brokers if broker.server]
        self._client = kafka.client
        self._admin = kafka.admin()
        self._taken = dict.fromkeys(range(partitions), 0)

    def count(self) -> int:
        return sum(self._ends().values()) - sum(self._taken.values())

    def take(self) -> list[int]:
        count, numbers = self.count(), []
        with self.consumer() as consumer:
            while len(numbers) < count:
                records = consumer.consume(min(10_000, count - len(numbers)), timeout=30)
                assert records, f"topic {self.name}: read only {len(numbers)} of {count} records"
                numbers += map(number_of, records)
        return numbers

    @contextmanager
    def consumer(self) -> Iterator[Consumer]:
        """A consumer of the records that are not taken yet. Afterwards, all count as taken."""
        options = {"group.id": self.name, "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
        with closing(Consumer({**self._client, **QUIET, **options})) as consumer:
            consumer.assign([TopicPartition(self.name, number, offset) for number, offset in self._taken.items()])
            yield consumer
        self._taken = self._ends()

    @contextmanager
    def arrivals(self, wait_s: float) -> Iterator[Callable[[], list[int]]]:
        """A function that waits up to `wait_s` seconds for new messages, and returns their numbers."""
        with self.consumer() as consumer:
            yield lambda: [number_of(record) for record in [consumer.poll(wait_s)] if record is not None]

    def _ends(self) -> dict[int, int]:
        latest = {TopicPartition(self.name, number): OffsetSpec.latest() for number in self._taken}
        return {one.partition: end.result(30).offset for one, end in self._admin.list_offsets(latest).items()}


def number_of(record: Message) -> int:
    """Return `n` of a record's payload."""
    if record.error():
        raise KafkaException(record.error())
    return _number(record.value())


def _number(value: bytes) -> int:
    assert len(value) >= PAYLOAD_BYTES, value
    return int(value[5 : value.index(b",")])


class RedisKey:
    """A Redis stream, or the list of a Sidekiq queue. A script reads it, which is ten times as fast as Python."""

    def __init__(self, server: RedisServer, key: str, *, stream: bool) -> None:
        self.pids = [server.server.pid]
        self._client = server.client(timeout=60)
        self._key = key
        self._length, self._read = ("XLEN", READ_STREAM) if stream else ("LLEN", READ_LIST)

    def count(self) -> int:
        return self._client.execute_command(self._length, self._key)

    def take(self) -> list[int]:
        numbers: list[int] = []
        while self.count():
            numbers += map(int, self._client.eval(self._read, 1, self._key).split())
        return numbers

    @contextmanager
    def arrivals(self, wait_s: float) -> Iterator[Callable[[], list[int]]]:
        """As `Topic.arrivals`, for a stream."""
        last = b"0"

        def read() -> list[int]:
            nonlocal last
            numbers = []
            for _, entries in self._client.xread({self._key: last}, block=round(1000 * wait_s)):
                last = entries[-1][0]
                numbers = [_number(fields[b"payload"]) for _, fields in entries]
            return numbers

        yield read
        self._client.xtrim(self._key, 0, approximate=False)


class Journal:
    """A file to which the handlers of a job queue append the number of each job, as 32 bits."""

    pids = ()

    def __init__(self, path: Path) -> None:
        self.path = path
        path.touch()

    def count(self) -> int:
        return self.path.stat().st_size // 4

    def take(self) -> Sequence[int]:
        numbers = array("I", self.path.read_bytes())
        self.path.write_bytes(b"")
        return numbers


def check(name: str, numbers: Sequence[int], messages: int, *, ordered: bool) -> None:
    """Raise unless `numbers` has each of 1 to `messages` once; with `ordered`, each key's in rising order."""
    distinct = set(numbers)
    lost, extra = len(set(range(1, messages + 1)) - distinct), len(numbers) - len(distinct)
    if lost or len(numbers) != messages:
        raise RuntimeError(f"{name}: {len(numbers)} of {messages} messages arrived: {lost} lost, {extra} duplicates")
    if ordered:
        last = [0] * KEYS
        for number in numbers:
            if number < last[number % KEYS]:
                raise RuntimeError(f"{name}: message {number} arrived after {last[number % KEYS]} of the same key")
            last[number % KEYS] = number
