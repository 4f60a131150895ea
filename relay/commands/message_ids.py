"""Arguments that name a message: by its row id, or by the message_id or jid that its copies in several sinks share."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Protocol
from uuid import UUID

from relay.admin import jids
from relay.commands.options import ID
from relay.errors import UsageError
from relay.runtime.terminal import cut, shown

MAX_COPIES = 20
"""The maximum number of message_ids that `describe_copies` lists, and of copies for each."""


class Copy(Protocol):
    """A pending or dead message."""

    @property
    def id(self) -> int: ...
    @property
    def sink(self) -> str: ...
    @property
    def message_id(self) -> UUID: ...


def parse_identifier(text: str) -> int | UUID:
    """Parse a row id, a message_id or a jid. Raises `UsageError` if `text` is none of them."""
    stripped_text = text.strip()
    try:
        return jids.parse(stripped_text) or (
            UUID(stripped_text) if len(stripped_text) >= 32 else ID.convert(stripped_text, None, None)
        )
    except ValueError, UsageError:
        raise UsageError(
            "expected the id of a message (a whole number), its message_id (a UUID) or its jid (24 hex digits), "
            f'got "{cut(text, 100)}"'
        ) from None


def split(identifiers: Sequence[int | UUID]) -> tuple[list[int] | None, list[UUID] | None]:
    """Split `identifiers` into row ids and UUIDs (message_ids or jids). An empty list is returned as None."""
    ids = [identifier for identifier in identifiers if isinstance(identifier, int)]
    message_ids = [identifier for identifier in identifiers if isinstance(identifier, UUID)]
    return ids or None, message_ids or None


def describe_copies(messages: Iterable[Copy], message_ids: Iterable[UUID]) -> str | None:
    """Describe each of `message_ids` that occurs more than once in `messages`. Return None if none does."""
    copies: dict[UUID, list[str]] = defaultdict(list)
    for message in messages:
        copies[message.message_id].append(f"id {message.id} in sink {shown(message.sink)}")
    lines = [
        f"message_id {message_id} has {len(copies[message_id]):,} copies ({', '.join(copies[message_id][:MAX_COPIES])})"
        for message_id in dict.fromkeys(message_ids)
        if len(copies[message_id]) > 1
    ]
    return "; ".join(lines[:MAX_COPIES]) or None
