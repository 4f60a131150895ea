"""An optional part of the contract: sending a reference to a stored body, in place of a body that is too large.

A sink that is `Referring` can have the table `large_payloads`. `sinks.large_payloads` then stores what `body_of`
returns, and passes the sink what `with_reference` returns. Consumers import this module, so it needs only the standard
library.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, ClassVar, Final

if TYPE_CHECKING:
    from sinks.base import Defer, Message

REFERENCE: Final = "payload-reference"
"""The header whose value is the URL of a message's body."""
REFERENCE_NAMES: Final = frozenset({REFERENCE, f"header:{REFERENCE}"})
"""The names under which consumers find that header: as a header, and as a field of a Redis stream entry."""


class Reference(str):
    """The URL of a stored body, `s3://BUCKET/KEY`. A header that a writer has set never has this type."""

    @property
    def bucket(self) -> str:
        return self.removeprefix("s3://").partition("/")[0]

    @property
    def key(self) -> str:
        return self.removeprefix("s3://").partition("/")[2]


def reference_of(message: Message) -> Reference | None:
    """Return the reference to a message's body; None if the body is not stored."""
    header = message.headers.get(REFERENCE)
    return header if isinstance(header, Reference) else None


class Referring(ABC):
    """A mixin for a sink whose consumers can fetch a body from storage. It enables the key `large_payloads`.

    The sink must pass a message's headers on. When it rejects a message for its size, it sets `Reject.too_large`.
    """

    inline_bytes: ClassVar[int] = 1_000_000
    """The default size in bytes above which a message is sent by reference."""

    def check_references(self) -> None:
        """Raise `BadOption` if this sink's options rule references out."""

    @abstractmethod
    def body_of(self, message: Message) -> bytes | Defer:
        """Return the body that the broker would get for a message, with its envelope or encoding; `Defer` if that
        cannot be made now. May raise `Unsendable`."""

    def with_reference(self, message: Message, reference: Reference) -> Message:
        """Return the message to send once its body is stored. By default it has the header `REFERENCE`."""
        # Send a stub, because an empty body would delete the key from a compacted topic, and would not help a person
        # who inspects the message.
        stub = json.dumps({REFERENCE: reference}).encode()
        is_body = message.payload is None
        payload = None if is_body else stub
        body = stub if is_body else None
        return message._replace(payload=payload, body=body, headers={**message.headers, REFERENCE: reference})
