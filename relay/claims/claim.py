"""A claim, and the rows that it holds."""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple, NotRequired, TypedDict
from uuid import UUID

from relay.claims.watermarks import Snapshot
from relay.config.settings import SinkSettings
from relay.database.connection import EPOCH_2000_US
from relay.database.decoding import Unreadable, headers_of
from sinks.base import Message
from sinks.contract.sources import ForHandlers
from sinks.receipts import Receipts

NO_HEADERS: Mapping[str, Any] = {}
REFUSED = "relay.refused"
"""The header that gives the reason why an adopted row cannot be sent. A message with this header becomes dead only when
a worker claims it, so it keeps its place in the order of its key. A requeue removes the header.
"""

OVERFLOW_MARK = " (surplus: "
"""Marks a destination name under which overflow is parked.

The *overflow* of a slow destination is the messages that exceed its capacity. The SQL calls them *surplus*. Messages
with a priority or a group are parked under names such as `<destination> (surplus: high, group 7)`. See
`relay/delivery/overflow.py`.
"""

EXHAUSTED = "its last attempt was not finished: the relay that held it was gone for longer than the lease"

EXPIRED = "expired: its expires_at had passed before it was delivered"

MIN_TIMESTAMP_US, MAX_TIMESTAMP_US = -63_082_281_600_000_000, 252_455_616_000_000_000
"""The start of the year 1 and the end of 9999, in PostgreSQL's microseconds since 2000."""


class Row(NamedTuple):
    """A claimed row: the columns of the type `relay.claimed_message`, in their order."""

    ctid: bytes
    """The row's physical address when it was claimed."""
    id: int
    kind: str
    key: str | None
    payload: bytes | None
    body: bytes | None
    headers: bytes | None
    message_id: UUID
    attempt: int | None
    """The number of this attempt; None for the first, because each non-null value costs the server time."""
    created_at: int
    """The creation time. Like the row's other times, it is in microseconds since 2000."""
    prior_tokens: Sequence[UUID] | None
    """The tokens of earlier claims that may have delivered the message."""
    max_attempts: int | None = None
    deaths: int | None = None
    """How often a lease ran out, or a sink crashed, while the message was claimed. None if never."""
    unread_bytes: int | None = None
    """The size in bytes of a message that was claimed alone and without its data. Otherwise None."""
    destination: str | None = None
    """The destination or pool for which the message was parked before this claim, or None. If that destination is still
    unavailable, the message is a probe of it.
    """
    hold: int | None = None
    """The id of an operator's hold that matches the message."""
    expired: bool | None = None
    """True if `expires_at` had passed when the message was claimed."""
    scheduled_for: int | None = None
    """The due time of a scheduled message that has never failed. Its latency is measured from this time."""
    shard: int | None = None
    """None in an unordered sink."""
    send_limit: int | None = None
    """If the key is stuck, the highest message id of that key that may be sent (`upto` in `relay.stuck_keys`)."""
    facts: bytes | None = None
    """JSON: a message's `expires_at`, or the `ClaimInfo` in the last row of a result, which is not a message."""

    @property
    def expires_at(self) -> float | None:
        """The time at which the message expires, in seconds since 1970. None if it never does, or has expired."""
        return None if self.facts is None or self.expired else float(self.facts)

    @property
    def attempts(self) -> int:
        """The number of this attempt, starting at 1."""
        return self.attempt or 1

    @property
    def size(self) -> int:
        """The bytes of payload, body, headers and key together."""
        headers = 0 if self.headers is None else len(self.headers) - 1  # The first byte is jsonb's version.
        key = len((self.key or "").encode(errors="replace"))
        return len(self.payload or b"") + len(self.body or b"") + headers + key

    @property
    def is_tick(self) -> bool:
        """True if a schedule wrote the message. The headers are not parsed, as they may be why the message dies."""
        return b'"relay.tick": ' in (self.headers or b"")

    @property
    def bypasses_outage(self) -> bool:
        """True if the message is sent even to an unavailable destination: it is a probe, or a stuck key's retry."""
        if self.destination is None:
            return self.send_limit is not None
        return OVERFLOW_MARK not in self.destination

    @property
    def must_wait(self) -> bool:
        """True if the key is stuck at an earlier message. `relay.take_shards` leaves such a row unclaimed."""
        return self.send_limit is not None and self.id > self.send_limit

    def is_exhausted(self, max_attempts: int) -> bool:
        """Return whether the message must become dead without a send, because it was claimed during a crash and has no
        attempts left.

        Args:
            max_attempts: the sink's limit, which applies unless the message sets its own limit.
        """
        return self.deaths is not None and self.attempts > (self.max_attempts or max_attempts)


class Settled(TypedDict):
    """The result of `relay.settle_delivered`. If the claim was gone, `ended` is False, and is the only key."""

    ended: bool
    transaction: str
    has_history: bool | None
    server: float
    """The server's start time. Like `at`, it is in seconds since 1970."""
    at: float


class ClaimInfo(TypedDict):
    """The last row of a claim function's result. Only `relay.take_shards` gives the fields from `each` on."""

    settled: Settled | None
    """The result of a settle in the same call."""
    at: float
    """The time of the claim, in seconds since 1970."""
    has_turns: bool
    """True if the function claimed nothing because it saw a message with a priority or a group. The worker must then
    claim again, and choose the messages by priority and fairness.
    """
    seconds: NotRequired[float]
    """The time that `relay.take_rows` took."""
    server: float
    """The server's start time, in seconds since 1970."""
    last_id: int
    """The last value of the sequence of message ids."""
    each: NotRequired[int]
    """The limit on the number of messages that the claim took from each shard."""
    has_switch: NotRequired[bool]
    """True if another ordered sink is handing over keys to this sink."""
    has_skipped: NotRequired[bool]
    """True if the claim has passed over a message without a key, because another transaction is changing it."""


class ClaimResult(NamedTuple):
    """The result of `relay.take_rows` or `relay.take_shards`."""

    rows: list[Row]
    """The claimed rows, in id order. If the list is empty, no claim was created."""
    info: ClaimInfo
    snapshot: Snapshot | None = None
    """The watermarks from which the shards were read."""
    shares: NextShares | None = None
    """The shares of priorities and groups after this claim, if the sink's limiter has to store them."""
    is_void: bool = False
    """True if the claim was ended at once, because a writer that its watermarks had passed has committed."""

    @property
    def has_scanned(self) -> bool:
        """False if the claim function gave up before its scan. That happens if it sees a priority or a group, or if the
        settle in the same call finds its claim gone.
        """
        return not self.info["has_turns"] and (self.info["settled"] is None or self.info["settled"]["ended"])


def result_of(result_rows: list[tuple[Any, ...]]) -> ClaimResult:
    """Parse the result of a claim function: the messages in their physical order, followed by a `ClaimInfo`."""
    info = json.loads(result_rows.pop()[-1])
    return ClaimResult(sorted(map(partial(tuple.__new__, Row), result_rows), key=attrgetter("id")), info)


def messages_of(rows: Iterable[Row], unsent: dict[int, str]) -> list[Message]:
    """Return the `Message` that a sink gets for each row.

    Args:
        unsent: an output parameter. It receives the id and the reason for each message that has the `REFUSED` header,
            or whose headers or creation time cannot be decoded.
    """
    messages = []
    new_tuple = tuple.__new__  # Calling `Message(...)` takes twice as long.
    for row in rows:
        _, row_id, kind, key, payload, body, raw_headers, message_id, attempt, created_at, tokens = row[:11]
        headers = NO_HEADERS
        if raw_headers is not None:
            try:
                headers = headers_of(raw_headers)
            except Unreadable as error:
                unsent[row_id] = str(error)
            if REFUSED in headers:
                unsent[row_id] = f"{headers[REFUSED]}; a requeue sends it as it is"
        if not MIN_TIMESTAMP_US < created_at < MAX_TIMESTAMP_US:
            unsent[row_id] = "its created_at is not between the years 1 and 9999"
        created_us = created_at + EPOCH_2000_US
        tokens = tuple(tokens) if tokens else ()
        messages.append(
            new_tuple(
                Message, (row_id, kind, key, payload, body, headers, message_id, attempt or 1, created_us, tokens)
            )
        )
    return messages


def payload_bytes(rows: Sequence[Row]) -> int:
    """Return the bytes of the payloads and bodies of these rows."""
    return sum([len(row.payload or row.body or b"") for row in rows])


class NextShares(NamedTuple):
    """The state of priority and fairness after a claim: whose turn is next, and what each priority and group is owed.

    `text` is a `priority.shares.Shares` as JSON. The sink's rate limiter stores it in the database for all relays.
    """

    text: str | None
    """None leaves the stored shares as they are."""
    expected_turn: int | None
    """The value of the counter `Shares.turn` when the claim's messages were chosen, or None to skip this check.

    If the stored counter differs, another worker has sent a batch since then. The choice is then out of date, so the
    limiter does not let this claim be sent.
    """


@dataclass(slots=True)
class Claim:
    """The messages under one lease, in id order."""

    token: UUID
    sink: str
    rows: list[Row]
    """The rows to send."""
    messages: list[Message]
    claimed_us: int
    """The database's time of the claim, in microseconds since 1970."""
    size: int = 0
    """Bytes of all payloads and bodies."""
    unsent: dict[int, str] = field(default_factory=dict)
    """The reason, by id, for each message that dies without a send: expired, unreadable, too large, or out of attempts.
    """
    receipts: Receipts | None = None
    """The sink's receipts, for the ledger and the history; None if neither is kept."""
    in_doubt: set[int] = field(default_factory=set)
    """The ids of the messages that an unfenced sink has sent with an unknown outcome."""
    shares: NextShares | None = None
    """The state of priority and fairness that the limiter checks and stores before this claim is sent. None if the sink
    has no rate or window, or if no priorities or groups competed for the claim.
    """
    is_settle_inferred: bool = False
    """True if the response to the claim's settle was lost, and the commit was inferred because the messages are gone.
    """
    sources: Sequence[Mapping[str, Any]] = ()
    """For a regrouped claim that is not stored yet, the claims that its messages come from. See `regrouping.py`."""
    for_handlers: Callable[[Message, int | None, float | None], Message] | None = None
    """`ForHandlers.for_handlers` of the sink, if a local sink reads its broker. Otherwise None."""
    ordered: bool = False
    """True for a claim of an ordered sink, which owns whole shards. The fields below are used only then."""
    shards: tuple[int, ...] = ()
    waiting: list[Row] = field(default_factory=list)
    """Rows that are not sent, because an earlier message of their key waits."""
    switch_wait_reasons: Mapping[int, str] = field(default_factory=dict)
    """The reason, by id, for each message that must wait until its old sink has sent the earlier messages. That happens
    in a hand-over of keys between ordered sinks, which the code calls a *sink switch*.
    """
    has_stuck_key: bool = False
    """True if one of the claim's keys is in `relay.stuck_keys`."""
    is_narrowed: bool = False
    """True once the claim reserves only its keys, so that other workers may claim the other keys of its shards."""
    snapshot: Snapshot | None = None
    """The watermarks at which the scan of the claim's shards started.

    None if the scan may have skipped messages of keys that are not in the claim. The settle then leaves the watermarks
    unchanged, because later scans would otherwise start beyond the skipped messages.
    """

    @property
    def ids(self) -> list[int]:
        return [row.id for row in self.rows]

    @property
    def unread_bytes(self) -> int | None:
        """The size in bytes of the claim's only message, if it was claimed without its data. Otherwise None."""
        return self.rows[0].unread_bytes if self.rows else None

    @property
    def is_suspect(self) -> bool:
        """True if the claim's only message may be crashing relays, because its `deaths` is at least 2. A worker must
        not run two such messages at the same time.
        """
        return self.unread_bytes is not None and (self.rows[0].deaths or 0) >= 2

    def fill_in_row(self, **columns: Any) -> None:
        """Set these `Row` fields of the claim's only row, which were read separately, and rebuild its `Message`."""
        self.rows[0] = self.rows[0]._replace(**columns)
        self.messages[:1] = messages_of(self.rows[:1], self.unsent)
        self.size = payload_bytes(self.rows)
        self.add_job_headers()

    def add_job_headers(self) -> None:
        """Add the header that a local sink needs when it later consumes these messages from the broker."""
        if self.for_handlers is not None:
            self.messages[:] = [
                self.for_handlers(message, row.max_attempts, row.expires_at)
                for message, row in zip(self.messages, self.rows, strict=True)
            ]

    def drop_messages(self) -> None:
        """Empty the claim in memory, because its only message was deleted or has to wait."""
        for part in (self.rows, self.messages, self.unsent):
            part.clear()


class LostClaim(Exception):
    """The claim is no longer in the database, usually because its lease ran out. Its messages may have another owner,
    so the settle must write nothing.
    """


def claim_of(result: ClaimResult, token: UUID, settings: SinkSettings) -> Claim:
    """Build a claim from a non-empty result. `Claim.unsent` lists the messages that must die without a send."""
    rows = result.rows
    unsent: dict[int, str] = {}
    if any(map(attrgetter("deaths"), rows)):
        unsent = {row.id: EXHAUSTED for row in rows if row.is_exhausted(settings.max_attempts)}
    # A message that is larger than a batch comes without its data, and `large_messages.read` checks its size.
    if settings.message_bytes < settings.batch_bytes:
        limit = settings.message_bytes
        unsent.update((row.id, too_large(row.size, limit)) for row in rows if row.size > limit)
    unsent.update({row.id: EXPIRED for row in rows if row.expired})
    messages = messages_of(rows, unsent)
    claim = Claim(token, settings.name, rows, messages, round(result.info["at"] * 1e6), payload_bytes(rows), unsent)
    claim.ordered = settings.ordered
    claim.snapshot = result.snapshot
    claim.shares = result.shares
    if settings.for_handlers and issubclass(settings.sink_class, ForHandlers):
        claim.for_handlers = settings.sink_class.for_handlers
        claim.add_job_headers()
    return claim


def too_large(size: int, max_bytes: int) -> str:
    """Return the error text for a message of `size` bytes, where the limit is `max_bytes`."""
    return f"too large: {size} bytes, and at most {max_bytes} are read for this sink"
