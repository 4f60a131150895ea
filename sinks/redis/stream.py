"""The Redis Streams sink: adds one entry for each message. docs/sinks/redis-streams.md lists an entry's fields."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, Final

from pydantic import Field, field_validator

from sinks.base import BadOption, Batch, Message, SinkConfig, SinkUnavailable, Unsendable
from sinks.contract.sources import Consumable, Owner, Source, Subscription
from sinks.receipts import Consumed, Consumption, Readable, Receipt, Stored, Traceable, Tracked, Tracker, digest
from sinks.redis.cluster import maps_to_one_slot
from sinks.redis.connection import Argument, bulk, pairs, request
from sinks.redis.doctor import Write
from sinks.redis.fence import RedisSink
from sinks.redis.plan import MAX_PER_COMMAND, Command, Plan, Push, check_size
from sinks.redis.source import StreamSource
from sinks.redis.stream_results import StreamTracker
from sinks.redis.url import RedisOptions, parse
from sinks.references import Referring
from sinks.shared.envelopes.cloudevents import StructuredOptions, structured
from sinks.template import Template
from sinks.window import Load, Wanted
from sinks.wire import destination_of, header_text, rfc3339_bytes, uuid_bytes

_BULK_FORMAT: Final = b"$%d\r\n%b\r\n"
_FIELDS_FORMAT: Final = b"".join(bulk(name) + _BULK_FORMAT for name in ("message_id", "kind", "created_at", "payload"))
"""The format of an entry's first four fields in RESP. It takes the length and the bytes of each value."""
_KEY_FORMAT: Final = bulk("key") + _BULK_FORMAT

_COUNT_SCRIPT: Final = "return #redis.call('XRANGE', KEYS[1], ARGV[1], '+', 'COUNT', ARGV[2])"

READ_BACK_ENTRIES: Final = 200
"""The number of stream entries that `read_back` fetches in one request."""

_RESERVED: Final = frozenset({"queues", "schedule", "retry", "dead", "processes"})
_RESERVED_PREFIXES: Final = ("queue:", "stat:", "outbox-relay:")
EXPECTED_STREAM: Final = (
    "a stream's name without control characters, which is not Sidekiq's own (queues, queue:…, schedule, retry, dead, "
    "processes, stat:…) nor outbox-relay:…"
)


def is_stream_name(name: str) -> bool:
    """Return whether `name` is a safe stream name: printable, and not reserved by Sidekiq or the relay."""
    return name not in _RESERVED and not name.startswith(_RESERVED_PREFIXES) and name.isprintable()


class RedisStreamOptions(RedisOptions, StructuredOptions):
    """The settings of a Redis Streams sink. See docs/sinks/redis-streams.md."""

    stream: Template = Template("{sink}")
    """The template that gives the Redis key of each message's stream."""
    maxlen: int | None = Field(default=None, ge=1)
    """The approximate number of entries that a stream keeps (`MAXLEN ~`).

    By default, all are kept. While a consumer group needs this many entries, new messages wait in the outbox.
    """
    consumer_groups: tuple[str, ...] = ()
    """The consumer groups that must acknowledge this sink's messages before a hand-over moves keys away from it.

    A window measures the slowest of them; if there are none, the slowest of all groups. A cut-over checks that they
    have run. The sink must have a single stream.
    """

    @field_validator("stream")
    @classmethod
    def _check_stream(cls, stream: Template) -> Template:
        # Without a message, a template can only be checked for a reserved prefix and for control characters.
        if not is_stream_name(stream.constant or stream.text):
            raise ValueError(EXPECTED_STREAM)
        return stream


class RedisStreamSink(RedisSink[RedisStreamOptions], Readable, Traceable, Tracked, Consumed, Referring, Consumable):
    """A sink that adds each message as an entry to a Redis stream."""

    Options = RedisStreamOptions
    measures = frozenset({"depth", "age", "memory", "unacked"})

    def __init__(self, config: SinkConfig[RedisStreamOptions]) -> None:
        super().__init__(config)
        if config.options.stream.text == "{sink}" and not is_stream_name(config.name):
            raise BadOption("stream", f"{EXPECTED_STREAM}; here the sink's name is the stream's")
        config.options.stream.check("stream", config.name, is_stream_name, EXPECTED_STREAM)
        if config.options.consumer_groups and self.sole_destination is None:
            raise BadOption("consumer_groups", "this key only with one stream for all messages")
        self._envelope = structured(config)

    @classmethod
    def orders_by_default(cls, options: RedisStreamOptions, client: Mapping[str, Any]) -> bool | None:
        if hasattr(options, "url") and parse(options.url).kind != "cluster":
            return True
        if maps_to_one_slot(lambda message: options.stream.render(message, "sink"), per_key=True):
            return True
        return False if hasattr(options, "url") else None

    def fingerprint(self) -> str:
        return f"{self.location} stream {self.config.options.stream}"

    @property
    def sole_destination(self) -> str | None:
        stream = self.config.options.stream
        return self.config.name if stream.text == "{sink}" else stream.constant

    def source(self, subscription: Subscription, owner: Owner) -> Source:
        config = self.config
        reader = RedisStreamSink(config)
        stream, *other_streams = subscription.destinations_or(config.options.stream.text, config.name, "stream")
        is_pattern = bool(subscription.destinations) and ("*" in stream or "?" in stream)
        if other_streams or not is_stream_name(stream) or is_pattern:
            raise BadOption(
                "consume", f"one stream in destinations, and a local sink for each further one: {EXPECTED_STREAM}"
            )
        return StreamSource(
            stream,
            subscription,
            owner,
            reader._connected_fence,
            reader.close,
            location=self.location,
            timeout=config.send_timeout,
            maxlen=config.options.maxlen,
        )

    def key_of(self, message: Message) -> str:
        stream = self.sole_destination or self.config.options.stream.render(message, self.config.name)
        return destination_of(message, stream)

    def _example_writes(self, destinations: Sequence[str]) -> list[Write]:
        return [("stream", ("XADD", key, "*", "kind", "")) for key in destinations]

    def pusher(self, batch: Batch) -> Callable[[Message], Push]:
        max_bytes = self.fence.largest_argument
        envelope = self._envelope
        xadd = cache(self._xadd)

        def push(message: Message) -> Push:
            stream = self.key_of(message)
            if envelope is not None:
                message = envelope.wrap(message).as_message(message)
            return xadd(stream), *_encode_entry(message, max_bytes)

        return push

    def _xadd(self, stream: str) -> Command:
        options = self.config.options
        if not is_stream_name(stream):
            raise options.stream.refusal(stream, EXPECTED_STREAM)
        trim: list[Argument] = [] if options.maxlen is None else ["MAXLEN", "~", options.maxlen]
        return Command(stream, "XADD", stream, *trim, "*")

    def ledger_argument(self, ledger: str | None) -> str:
        return "positions"

    def body_of(self, message: Message) -> bytes:
        return message.data if self._envelope is None else self._envelope.wrap(message).value or b""

    def receipt(self, message: Message, plan: Plan) -> Receipt:
        return Receipt(plan.destination(message.id), digest(self.body_of(message)), plan.positions.get(message.id))

    def read_back(self, destination: str, since_ms: int) -> Iterator[Stored]:
        self.open()
        start = str(max(since_ms, 0))
        last_id = self._last_id(destination)
        while entries := self._read("XRANGE", destination, start, last_id, "COUNT", READ_BACK_ENTRIES):
            for position, raw_fields in entries:
                fields = pairs(raw_fields)
                yield Stored(fields.get(b"message_id", b""), digest(fields.get(b"payload")), 0, position.decode())
            start = f"({entries[-1][0].decode()}"

    def checkpoint(self) -> Callable[[], bool]:
        self.open()
        stream = self.sole_destination or ""
        last_id = self._last_id(stream)
        return lambda: all(
            self._has_consumed_up_to(stream, group, last_id) for group in self.config.options.consumer_groups
        )

    def _has_consumed_up_to(self, stream: str, group: str, last_id: bytes) -> bool:
        groups = map(pairs, self.fence.read(stream, request("XINFO", "GROUPS", stream)))
        delivered_id = next((info[b"last-delivered-id"] for info in groups if info[b"name"] == group.encode()), None)
        if delivered_id is None:
            raise SinkUnavailable(f"stream {stream} has no consumer group {group}", unknown=False)
        unread = self._read("XRANGE", stream, b"(" + delivered_id, last_id, "COUNT", 1)
        return not unread and not self._read("XPENDING", stream, group, "-", last_id, 1)

    def consumers(self, destination: str, position: str) -> Sequence[Consumption]:
        self.open()
        groups = map(pairs, self.fence.read(destination, request("XINFO", "GROUPS", destination)))
        return [self._consumption(destination, position, info[b"name"], info[b"last-delivered-id"]) for info in groups]

    def _consumption(self, stream: str, position: str, group: bytes, last_id: bytes) -> Consumption:
        name = group.decode(errors="replace")
        detail = f"last delivered id {last_id.decode()}"
        if [*map(int, last_id.split(b"-"))] < [*map(int, position.split("-"))]:
            return Consumption(name, "unread", detail)
        for _, consumer, idle_ms, deliveries in self._read("XPENDING", stream, group, position, position, 1):
            holder = consumer.decode(errors="replace")
            return Consumption(name, "pending", f"delivery {deliveries} to {holder}, {idle_ms / 1000:.1f} s ago")
        return Consumption(name, "consumed", detail)

    def tracker(self, ledger: str, notes: dict[str, Any]) -> Tracker:
        groups = self.config.options.consumer_groups
        stream = self.sole_destination
        return StreamTracker(lambda key, packed: self._connected_fence().read(key, packed), groups, stream, notes)

    def _last_id(self, stream: str) -> bytes:
        entries = self._read("XREVRANGE", stream, "+", "-", "COUNT", 1)
        return bytes(entries[0][0]) if entries else b"0-0"

    def check_window(self, wanted: Wanted) -> None:
        needs_one_stream = wanted.depth or wanted.age or self.location.kind == "cluster"
        if self.sole_destination is None and needs_one_stream:
            raise BadOption("window", "a window only with one stream for all messages (on one server: or memory alone)")

    def waiting(self, wanted: Wanted) -> Load:
        """Return how many entries the slowest consumer group has not read, and the time of the oldest.

        For a group that does not exist yet, the whole stream counts.
        """
        stream = self.sole_destination or ""
        if not (length := self._read("XLEN", stream)):
            return Load(0)
        groups_by_name = {
            info[b"name"]: info for info in map(pairs, self.fence.read(stream, request("XINFO", "GROUPS", stream)))
        }
        names = [name.encode() for name in self.config.options.consumer_groups]
        if not names:
            names = list(groups_by_name) or [b""]  # Without any group, measure one that has read nothing.
        groups = [groups_by_name.get(name, {b"last-delivered-id": b"0-0", b"lag": length}) for name in names]
        slowest_group = min(groups, key=lambda group: tuple(map(int, group[b"last-delivered-id"].split(b"-"))))
        unread, oldest = self._unread(stream, slowest_group, length, wanted)
        if not wanted.unacked:
            return Load(unread, oldest)
        # The group that has read the most may have acknowledged the least.
        unacked = (
            (self._unread(stream, info, length, wanted)[0] or 0) + info[b"pending"]
            for info in groups
            if info.get(b"pending")
        )
        return Load(max([unread or 0, *unacked]), oldest)

    def _unread(
        self, stream: str, group: dict[bytes, Any], length: int, wanted: Wanted
    ) -> tuple[int | None, float | None]:
        """Return the number of entries that a group of `XINFO GROUPS` has not read, and the time of the oldest."""
        start = b"(" + group[b"last-delivered-id"]
        lag = group.get(b"lag")
        if not (first_unread := self._read("XRANGE", stream, start, "+", "COUNT", 1)):
            return 0, None
        if (lag is None or lag < 1) and wanted.depth:
            # Redis does not know the lag before version 7 or after deletions, and a bad ENTRIESREAD makes it wrong. So
            # count the entries, in a script that avoids transferring them.
            lag = self.fence.read(stream, request("EVAL", _COUNT_SCRIPT, 1, stream, start, wanted.depth))
        unread = None if lag is None else min(lag, length)
        oldest_ms = int(first_unread[0][0].split(b"-")[0])
        return unread, oldest_ms / 1000


def _encode_entry(message: Message, max_bytes: int) -> tuple[bytes, int]:
    """Return the field names and values of a message's stream entry, encoded in RESP, and their number.

    Raises `Unsendable` if its data or a header has more than `max_bytes` bytes, or it has too many headers.
    """
    data = message.data
    kind = message.kind.encode()
    check_size(data, max_bytes)
    uuid = uuid_bytes(message.message_id)
    created_at = rfc3339_bytes(message.created_us)
    packed = _FIELDS_FORMAT % (len(uuid), uuid, len(kind), kind, len(created_at), created_at, len(data), data)
    count = 8
    if message.key is not None:
        key = message.key.encode()
        packed += _KEY_FORMAT % (len(key), key)
        count = 10
    if not message.headers:
        return packed, count
    if len(message.headers) > MAX_PER_COMMAND:
        raise Unsendable(f"{len(message.headers)} headers; an entry takes at most {MAX_PER_COMMAND}")
    parts = [packed]
    for name, value in message.headers.items():
        text = header_text(value).encode()
        check_size(text, max_bytes)
        parts += [bulk(f"header:{name}"), bulk(text)]
    return b"".join(parts), count + 2 * len(message.headers)
