"""Commit records, which tell what became of a claim, and claim tokens, which tell where to look for them.

A *commit record* is committed together with the messages of its claim, into the claim log: a topic of the sink.

| text | means |
| --- | --- |
| `a` | all of its messages were sent |
| `o12.1.1` | only those of ids 18, 19 and 20 |
| `b12.3` | all but those of ids 18 and 21 |
| `O…`, `B…` | the same, and nothing more may be sent under it: another sender goes on; `O`: revoked |

Ids are hexadecimal, and each but the first is the distance to the one before.

A *token* tells who sends, and where its records are: a partition, and an offset that none of them precedes. So a
look-up needs no clock, and does not depend on the number of partitions that the topic has by now. Tokens are UUIDs of
version 8, which leaves their content to their maker (RFC 9562):

| bits | hold |
| --- | --- |
| 64, with the version | the sender's *identity*, random |
| 2 | the variant of RFC 9562 |
| 6 | partition |
| 28 | offset, in units of 4096 |
| 12 | of which topic: a topic that was deleted and made again has another id |
| 16 | a counter: no two tokens of a sender are equal |
"""

from __future__ import annotations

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
"""Records are in the first partitions of the topic, at most this number."""
_BLOCK: Final = 1 << 12
_BLOCKS: Final = 1 << 28
_TAGS: Final = 1 << 12
_COUNTS: Final = 1 << 16
_TEXT: Final = re.compile(r"a|[oObB](?:[0-9a-f]+(?:\.[0-9a-f]+)*)?")


@dataclass(frozen=True, slots=True)
class CommitRecord:
    """What became of one claim."""

    ids: frozenset[int] = frozenset()
    only: bool = True
    """Whether the messages with these ids were sent, or all but those."""
    closed: bool = False
    """Whether nothing more may be sent under it."""

    @property
    def complete(self) -> bool:
        """Whether all was sent."""
        return not self.ids and not self.only

    @property
    def final(self) -> bool:
        """Whether nothing more will be sent under it."""
        return self.complete or self.closed

    def sent(self, message_id: int) -> bool:
        return (message_id in self.ids) is self.only

    def close(self) -> CommitRecord:
        return replace(self, closed=True)

    def to_text(self) -> str:
        if self.complete:
            return "a"
        letter = "o" if self.only else "b"
        distances = ".".join(f"{after - before:x}" for before, after in pairwise([0, *sorted(self.ids)]))
        return (letter.upper() if self.closed else letter) + distances

    @classmethod
    def from_text(cls, text: str) -> CommitRecord:
        """Raises `ValueError` if it is not the text of a commit record."""
        if not _TEXT.fullmatch(text):
            raise ValueError("not the text of a commit record")
        letter = text[:1]
        if letter == "a":
            return cls(only=False)
        ids = accumulate(int(distance, 16) for distance in text[1:].split(".") if distance)
        return cls(frozenset(ids), only=letter in "oO", closed=letter.isupper())

    @classmethod
    def of(cls, sent: Iterable[int], unsent: Iterable[int]) -> CommitRecord:
        """The shorter way to say it."""
        sent, unsent = frozenset(sent), frozenset(unsent)
        return cls(sent) if len(sent) < len(unsent) else cls(unsent, only=False)


NOTHING_SENT: Final = CommitRecord()


class LogPosition(NamedTuple):
    """Where the records of a claim are in the claim log."""

    partition: int
    offset: int
    """No record is before it."""
    tag: int | None
    """Of the topic's id, by `tag_of`; None where the token does not tell."""


ANYWHERE: Final = LogPosition(0, 0, None)
"""Of a token that was not made here."""


def tag_of(topic_id: str) -> int:
    """A few bits of a topic's id, which a token has room for."""
    return crc32(topic_id.encode()) % _TAGS


def identity_of(token: UUID) -> bytes:
    """Any token has one; one that was not made here serves as well, and once only."""
    return token.bytes[:8]


def log_position(token: UUID) -> LogPosition:
    """Where its records are."""
    if token.version != VERSION:
        return ANYWHERE
    packed = int.from_bytes(token.bytes[8:]) // _COUNTS
    packed, tag = divmod(packed, _TAGS)
    packed, block = divmod(packed, _BLOCKS)
    return LogPosition(packed % PARTITIONS, block * _BLOCK, tag)


class TokenMaker:
    """An identity, and the tokens of its claims. None is like another."""

    def __init__(self) -> None:
        self.identity = _new_identity()
        self.place: LogPosition | None = None
        """Where its next records will be; None while that is not known."""
        self._count = 0

    def move(self, place: LogPosition) -> None:
        """From now on its records are there."""
        before, self.place = self.place, place
        if before is None:
            return
        if (before.partition, before.tag) != (place.partition, place.tag) or before.offset > place.offset:
            self.identity, self._count = _new_identity(), 0
        elif before.offset // _BLOCK < place.offset // _BLOCK:
            self._count = 0

    def new_token(self) -> UUID:
        if self.place is None:
            return uuid4()
        if self._count == _COUNTS:
            self.identity, self._count = _new_identity(), 0
        partition, offset, tag = self.place
        block = min(offset // _BLOCK, _BLOCKS - 1)
        packed = ((2 * PARTITIONS + partition) * _BLOCKS + block) * _TAGS + (tag or 0)
        packed = packed * _COUNTS + self._count
        self._count += 1
        return UUID(bytes=self.identity + packed.to_bytes(8))


def _new_identity() -> bytes:
    identity = bytearray(secrets.token_bytes(8))
    identity[6] = VERSION << 4 | identity[6] & 0x0F
    return bytes(identity)
