"""Physical row addresses (`ctid`) and message ids as statement parameters, in PostgreSQL's binary format."""

import struct
from collections.abc import Sequence
from itertools import repeat
from typing import Any

import psycopg
from psycopg import pq
from psycopg.adapt import Buffer, Dumper

from relay.basics.statements import statement
from relay.claims.claim import Row


class Ctids(list[bytes]):
    """A list of binary ctids, which psycopg sends as `tid[]`."""


class Ids(list[int]):
    """A list of message ids, which psycopg sends as a binary `bigint[]`."""


class _CtidsDumper(Dumper):
    format = pq.Format.BINARY
    oid = 1010  # tid[]

    def dump(self, obj: Any) -> Buffer:
        return _binary_array(27, len(obj), b"\x00\x00\x00\x06".join([b"", *obj]))


class _IdsDumper(Dumper):
    format = pq.Format.BINARY
    oid = 1016  # bigint[]

    def dump(self, obj: Any) -> Buffer:
        return _binary_array(20, len(obj), b"".join(map(_ID.pack, repeat(8), obj)))


_ID = struct.Struct("!iq")
psycopg.adapters.register_dumper(Ctids, _CtidsDumper)
psycopg.adapters.register_dumper(Ids, _IdsDumper)


def _binary_array(element_oid: int, count: int, items: bytes) -> bytes:
    """Return a binary array with the element type of this oid. Each of the `count` items starts with its length."""
    return struct.pack("!iiIii", 1, 0, element_oid, count, 1) + items


def text_of_ctid(ctid: bytes) -> str:
    """Return a binary ctid as PostgreSQL writes it: `(7,2)`."""
    page, row = struct.unpack("!IH", ctid)
    return f"({page},{row})"


MAX_BITMAP_BITS = 1 << 22
"""The widest range of ids that `bits_of` encodes: half a MiB of bits."""


def bits_of(ids: Sequence[int]) -> bytes | None:
    """Return a bitmap in which bit n, as PostgreSQL's `get_bit` counts, is set if `min(ids) + n` is in `ids`. Return
    None if it would need more than `MAX_BITMAP_BITS` bits.
    """
    min_id, max_id = min(ids), max(ids)
    if max_id - min_id >= MAX_BITMAP_BITS:
        return None
    bits = bytearray((max_id - min_id) // 8 + 1)
    for message_id in ids:
        offset = message_id - min_id
        bits[offset >> 3] |= 1 << (offset & 7)
    return bytes(bits)


def lock_rows(conn: psycopg.Connection[Any], sink: str, rows: Sequence[Row]) -> Ctids:
    """Lock the rows of a claim's messages until the transaction ends. Return their current ctids."""
    return lock_ids(conn, sink, [row.id for row in rows], [row.shard or 0 for row in rows])


def lock_ids(conn: psycopg.Connection[Any], sink: str, ids: Sequence[int], shards: Sequence[int]) -> Ctids:
    """Lock these messages until the transaction ends, and return their current ctids. `shards` has the shard of each
    id: 0 in an unordered sink.
    """
    params = {"sink": sink, "ids": list(ids), "shards": list(shards)}
    return Ctids(row[0] for row in conn.execute(statement("claims/settle/lock_rows"), params, binary=True))
