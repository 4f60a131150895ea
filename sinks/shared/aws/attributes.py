"""Turns a message's headers into attributes of SQS or SNS, of which a message can have ten."""

import re
from collections.abc import Collection, Mapping
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

from sinks.base import Unsendable
from sinks.shared.attempts import ATTEMPTS, MAX_ATTEMPTS
from sinks.wire import digits_kept, header_text, is_number

MAX_ATTRIBUTES: Final = 10
"""The most attributes of a message, from AWS's `quotas-messages`."""

PACKED: Final = "headers"
ENCODING: Final = "content-encoding"
STORED_SIZE: Final = "ExtendedPayloadSize"
"""The attribute by which Amazon's extended clients know that the body is a reference."""
_RESERVED_NAMES = frozenset({"message_id", "kind", "created_at", ENCODING, PACKED})
MAX_NAMED_HEADERS: Final = MAX_ATTRIBUTES - len(_RESERVED_NAMES)
"""The number of attributes that are always available for headers, after the relay's own attributes."""

ILLEGAL: Final = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Matches a character that XML 1.0 forbids, and therefore SQS too."""
_NAME = re.compile(r"(?!(?i:aws|amazon)\.)(?!.*\.\.)[A-Za-z0-9_-](?:[A-Za-z0-9_.-]{0,254}[A-Za-z0-9_-])?")


@lru_cache(maxsize=1024)
def is_header_name(name: str) -> bool:
    """Return whether a header of this name can be an attribute of its own."""
    return name not in _RESERVED_NAMES and _NAME.fullmatch(name) is not None


def add_headers(
    texts: dict[str, str], headers: Mapping[str, Any], skip: str | None, named: Collection[str] = ()
) -> None:
    """Add `headers`, except the one named `skip`, to `texts`, which maps SQS attribute names to their values.

    A header becomes a separate attribute if SQS allows its name and value, the name is not reserved, and the limit of
    ten is not reached. The headers in `named` have the highest priority, and a moved job's attempt headers the lowest.
    The remaining headers are packed into the attribute `headers`, as a JSON object. Raises `Unsendable` if a header in
    `named` has a character that SQS forbids.
    """
    separate_headers: dict[str, str] = {}
    packed_headers: dict[str, Any] = {}
    names = sorted(name for name in headers if name != skip)
    if named or ATTEMPTS in headers:

        def rank(name: str) -> int:
            if name in named:
                return 0
            return 2 if name in (ATTEMPTS, MAX_ATTEMPTS) else 1

        names.sort(key=rank)
    for name in names:
        text = header_text(headers[name])
        illegal_match = ILLEGAL.search(text)
        if illegal_match and name in named:
            raise Unsendable(f'header "{name}" must be an attribute, and SQS takes no U+{ord(illegal_match[0]):04X}')
        if illegal_match or not text or name in texts or not is_header_name(name):
            packed_headers[name] = headers[name]
        else:
            separate_headers[name] = text
    capacity = MAX_ATTRIBUTES - len(texts)
    if packed_headers or len(separate_headers) > capacity:
        for name in list(separate_headers)[capacity - 1 :]:
            packed_headers[name] = headers[name]
            del separate_headers[name]
    texts.update(separate_headers)
    if packed_headers:
        # ASCII-only JSON escapes the characters that SQS forbids.
        texts[PACKED] = digits_kept(dict(sorted(packed_headers.items())), ascii_only=True)


def data_type(value: Any, *, arrays: bool) -> str:
    """Return the attribute type that suits a header's value. `arrays` says whether there is `String.Array`."""
    if is_number(value):
        number = Decimal(header_text(value))
        all_digits = "".join(map(str, number.as_tuple().digits))
        significant_digits = all_digits.strip("0")
        if not significant_digits:  # Zero is valid with any exponent.
            return "Number"
        # SQS refuses a `Number` with more than 38 digits, or outside 10^-128 to 10^126.
        is_within_limits = len(significant_digits) <= 38 and -128 <= number.adjusted() < 126
        return "Number" if is_within_limits else "String"
    is_flat_array = isinstance(value, list) and not any(isinstance(item, list | dict) for item in value)
    return "String.Array" if arrays and is_flat_array else "String"
