"""Looks up messages by Sidekiq's job id (jid), which is the first 24 hex digits of the message_id."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Literal
from uuid import UUID

from relay.basics.statements import statement

if TYPE_CHECKING:
    from relay.database.connection import Database


class Jid(UUID):
    """A jid, padded with zeros to form a UUID. An unknown jid thus becomes a UUID that matches no message."""

    def __str__(self) -> str:
        return self.hex[:24]


def parse(text: str) -> Jid | None:
    """Read a jid, also as Sidekiq's log shows it (`jid=…`, `JID-…`). Returns None for any other text."""
    match = re.fullmatch(r"(?:jid[-=:] ?)?([0-9a-f]{24})", text, re.IGNORECASE | re.ASCII)
    return Jid(match[1] + "0" * 8) if match else None


def prefix(message_id: UUID) -> bytes:
    """Return the bytes of a message_id that are its jid."""
    return message_id.bytes[:12]


def prefixes(ids: Sequence[UUID] | None) -> list[bytes]:
    """Return the `prefix` of each jid in `ids`."""
    return [prefix(id) for id in ids or () if isinstance(id, Jid)]


def to_message_ids(
    database: Database,
    ids: list[UUID] | None,
    search_in: Literal["pending", "dead", "anywhere"],
    since: str | None = None,
) -> list[UUID] | None:
    """Replace each jid in `ids` with the matching message_ids. An unknown jid is returned unchanged.

    Args:
        since: the earliest time to search in the history, as timestamp text.
    """
    jids = prefixes(ids)
    if ids is None or not jids:
        return ids
    message_ids = [id for (id,) in database.query(statement(f"admin/jids/{search_in}"), {"jids": jids, "since": since})]
    resolved_ids: list[UUID] = []
    for id in ids:
        if isinstance(id, Jid):
            matches = [message_id for message_id in message_ids if prefix(message_id) == prefix(id)]
            resolved_ids += matches or [id]
        else:
            resolved_ids.append(id)
    return resolved_ids
