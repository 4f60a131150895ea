"""Names a wrong `advertised.listeners` as the cause of an outage.

A client asks `bootstrap.servers` only for the brokers' addresses, and then connects to those. If it cannot, its calls
report a time-out or "brokers are down". Only librdkafka's log has the address.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from sinks.base import SinkUnavailable
from sinks.kafka.errors import library_log

_VAGUE: Final = re.compile(r"\((_TIMED_OUT|_MSG_TIMED_OUT|_TRANSPORT|_RESOLVE|_ALL_BROKERS_DOWN)\)|no answer")
_UNREACHABLE: Final = re.compile(
    r"(?P<address>[^\s/]+:\d+)(?:/\d+)?: "
    r"(?P<cause>(?:Connect to|Failed to resolve|Connection setup timed out).*?) \(after "
)


@contextmanager
def naming_unreachable_listener(options: Mapping[str, Any]) -> Iterator[None]:
    """Extend the reason of a vague `SinkUnavailable`, if a client with these options lately failed to connect to an
    address that is none of its `bootstrap.servers`."""
    try:
        yield
    except SinkUnavailable as error:
        found = _UNREACHABLE.search(library_log.last_failure(str(options["client.id"])))
        if not (found and _VAGUE.search(error.reason)) or found["address"] in bootstrap_addresses(options):
            raise
        reason = f"cannot reach {found['address']}, which a broker has in advertised.listeners: {found['cause']}"
        raise SinkUnavailable(reason, unknown=error.unknown) from error


def bootstrap_addresses(options: Mapping[str, Any]) -> set[str]:
    """Return them as librdkafka's log has them: without a protocol, and with a port."""
    addresses = (one.rpartition("/")[2] for one in re.split(r"[,\s]+", str(options.get("bootstrap.servers"))))
    return {one if re.search(r":\d+$", one) else f"{one}:9092" for one in addresses}
