"""Commit records, which list the sent messages of a claim, and claim tokens, which locate those records.

A *commit record* is committed together with the messages of its claim, into the claim log: a topic of the sink.

| text | means |
| --- | --- |
| `a` | all messages of the claim were sent |
| `o12.1.1` | only those of ids 18, 19 and 20 |
| `b12.3` | all but those of ids 18 and 21 |
| `O…`, `B…` | as `o…` and `b…`, but another sender has revoked the claim: nothing more may be sent under it |

Ids are hexadecimal, and each but the first is the distance to the one before.

A *token* holds the sender's identity and its records' position: a partition, and an offset to read from. So a
look-up needs no clock, and does not depend on the number of partitions that the topic has by now. Tokens are UUIDs of
version 8, which leaves their content to their maker (RFC 9562):

| bits | hold |
| --- | --- |
| 64, with the version | the sender's *identity*, random |
| 2 | the variant of RFC 9562 |
| 6 | partition |
| 28 | offset, in units of 4096 |
| 12 | a hash of the topic's id: a topic that was deleted and made again has another id |
| 16 | a counter: no two tokens of a sender are equal |
"""

import re
import secrets
from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from typing import Final, NamedTuple
from uuid import UUID, uuid4
from zlib import crc32

VERSION: Final = 8
PARTITIONS: Final = 1 << 6
"""The maximum number of claim log partitions that the relay uses. A token has 6 bits for the partition."""
_BLOCK: Final = 1 << 12
_BLOCKS: Final = 1 << 28
_TAGS: Final = 1 << 12
_COUNTS: Final = 1 << 16
_TEXT: Final = re.compile(r"a|[oObB](?:[0-9a-f]+(?:\.[0-9a-f]+)*)?")


@dataclass(frozen=True, slots=True)
class CommitRecord:
    """Says which of a claim's messages were committed to Kafka, by listing the ids of the sent or the unsent ones."""

    ids: frozenset[int] = frozenset()
    only: bool = True
    """True: only the messages in `ids` were sent. False: all messages except those were sent."""
    closed: bool = False
    """True if another sender has revoked the claim, so that nothing more may be sent under its token."""

    @property
    def complete(self) -> bool:
        """True if all messages of the claim were sent."""
        return not self.ids and not self.only

    @property
    def final(self) -> bool:
        """True if the record cannot change any more: the claim is complete or closed."""
        return self.complete or self.closed

    def sent(self, message_id: int) -> bool:
        """Return True if the claim's message with this numeric id (`Message.id`) was committed."""
        if self.only:
            return message_id in self.ids
        return message_id not in self.ids

    def close(self) -> CommitRecord:
        """Return a copy with `closed` set."""
        return replace(self, closed=True)

    def to_text(self) -> str:
        if self.complete:
            return "a"
        letter = "o" if self.only else "b"
        distances = ".".join(f"{next_id - previous_id:x}" for previous_id, next_id in pairwise([0, *sorted(self.ids)]))
        return (letter.upper() if self.closed else letter) + distances

    @classmethod
    def from_text(cls, text: str) -> CommitRecord:
        """Parse the result of `to_text`. Raises `ValueError` for any other text."""
        if not _TEXT.fullmatch(text):
            raise ValueError("not the text of a commit record")
        letter = text[:1]
        if letter == "a":
            return cls(only=False)
        ids = accumulate(int(distance, 16) for distance in text[1:].split(".") if distance)
        return cls(frozenset(ids), only=letter in "oO", closed=letter.isupper())

    @classmethod
    def of(cls, sent: Iterable[int], unsent: Iterable[int]) -> CommitRecord:
        """Return the record for a claim's sent and unsent `Message.id`s. It stores whichever set is smaller."""
        sent = frozenset(sent)
        unsent = frozenset(unsent)
        return cls(sent) if len(sent) < len(unsent) else cls(unsent, only=False)


NOTHING_SENT: Final = CommitRecord()


class LogPosition(NamedTuple):
    """The position in the claim log from which to read to find a claim's commit records."""

    partition: int
    offset: int
    """An offset at or before the claim's first record."""
    tag: int | None
    """The hash of the topic's id (`tag_of`); None if the token has none."""


ANYWHERE: Final = LogPosition(0, 0, None)
"""The position of a token that no `TokenMaker` made: the start of partition 0."""


def tag_of(topic_id: str) -> int:
    """Return a 12-bit hash of a topic's id. Tokens carry it, to detect that the claim log was deleted and recreated."""
    return crc32(topic_id.encode()) % _TAGS


def identity_of(token: UUID) -> bytes:
    """Return a token's first 8 bytes: the identity of its sender, and part of that sender's transactional id. A
    random UUID gives an identity that no other token has.
    """
    return token.bytes[:8]


def log_position(token: UUID) -> LogPosition:
    """Return the claim log position that is encoded in a token; `ANYWHERE` if it is not a version 8 UUID."""
    if token.version != VERSION:
        return ANYWHERE
    packed = int.from_bytes(token.bytes[8:]) // _COUNTS
    packed, tag = divmod(packed, _TAGS)
    packed, block = divmod(packed, _BLOCKS)
    return LogPosition(packed % PARTITIONS, block * _BLOCK, tag)


class TokenMaker:
    """Makes unique claim tokens that contain a sender identity and a claim log position."""

    def __init__(self) -> None:
        self.identity = _new_identity()
        self.position: LogPosition | None = None
        """The position of the next tokens' commit records; None until `move` is called."""
        self._count = 0

    def move(self, position: LogPosition) -> None:
        """Set the claim log position that new tokens carry. If the partition or topic changes, or the offset goes back,
        `identity` is replaced too, because a token could otherwise repeat.
        """
        old_position = self.position
        self.position = position
        if old_position is None:
            return
        is_same_partition = old_position.partition == position.partition and old_position.tag == position.tag
        if not is_same_partition or old_position.offset > position.offset:
            self.identity = _new_identity()
            self._count = 0
        elif old_position.offset // _BLOCK < position.offset // _BLOCK:
            self._count = 0

    def new_token(self) -> UUID:
        """Return a new token; a random UUID until `move` is called. Replaces `identity` if the counter is used up."""
        if self.position is None:
            return uuid4()
        if self._count == _COUNTS:
            self.identity = _new_identity()
            self._count = 0
        partition, offset, tag = self.position
        block = min(offset // _BLOCK, _BLOCKS - 1)
        packed = ((2 * PARTITIONS + partition) * _BLOCKS + block) * _TAGS + (tag or 0)
        packed = packed * _COUNTS + self._count
        self._count += 1
        return UUID(bytes=self.identity + packed.to_bytes(8))


def _new_identity() -> bytes:
    identity = bytearray(secrets.token_bytes(8))
    identity[6] = VERSION << 4 | identity[6] & 0x0F
    return bytes(identity)
