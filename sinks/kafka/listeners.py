"""Names the cause when a client cannot use a listener: a wrong `advertised.listeners`, protocol or login.

A client asks `bootstrap.servers` only for the brokers' addresses, and then connects to those. If it cannot, its calls
report a time-out or "brokers are down". Only librdkafka's log has the address and the cause.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from sinks.base import SinkUnavailable
from sinks.kafka.errors import library_log
from sinks.kafka.oauth import TokenCallback

_VAGUE_REASON: Final = re.compile(r"\((_TIMED_OUT|_MSG_TIMED_OUT|_TRANSPORT|_RESOLVE|_ALL_BROKERS_DOWN)\)|no answer")
_UNREACHABLE: Final = re.compile(
    r"(?P<address>[^\s/]+:\d+)(?:/\d+)?: "
    r"(?P<cause>(?:Connect to|Failed to resolve|Connection setup timed out).*?) \(after "
)
_REMEDIES: Final = {
    r"not valid in current SASL state": "if this listener has no SASL, correct security.protocol or the port",
    r"Unsupported SASL mechanism": "correct sasl.mechanism",
    r"Disconnected.* in state SSL_HANDSHAKE": "if this listener has no TLS, correct security.protocol or the port",
    # A listener that requires SASL answers the first request, and disconnects at the next one.
    r"Disconnected.*( in state APIVERSION_QUERY|\(after \d{1,4}ms in state UP)": (
        "if this listener requires TLS or SASL, correct security.protocol or the port"
    ),
    r"Failed to get metadata.*_UNSUPPORTED_FEATURE": "check that the port is a broker's, and not a controller's",
}


@contextmanager
def naming_unreachable_listener(options: Mapping[str, Any]) -> Iterator[None]:
    """Extend the reason of a `SinkUnavailable` with its usual remedy and, if it is vague, with the latest connection
    error of a client with these options."""
    try:
        yield
    except SinkUnavailable as error:
        if (reason := _explain(error.reason, options)) == error.reason:
            raise
        raise SinkUnavailable(reason, unknown=error.unknown) from error


def _explain(reason: str, options: Mapping[str, Any]) -> str:
    # Without a token, logins fail with errors that look like a wrong protocol.
    token_callback = options.get("oauth_cb")
    cause = token_callback.failure if isinstance(token_callback, TokenCallback) else None
    if cause:
        return reason if cause in reason else f"{cause}; {reason}"
    failure = library_log.last_failure(str(options["client.id"])) if _VAGUE_REASON.search(reason) else ""
    if failure:
        match = _UNREACHABLE.search(failure)
        if match and match["address"] not in bootstrap_addresses(options):
            return f"cannot reach {match['address']}, which a broker has in advertised.listeners: {match['cause']}"
        if " in state " not in reason:  # Otherwise the reason is a connection error itself.
            reason += "; last connection error: " + " ".join(re.sub(r"^\[thrd:\S+ ", "", failure).split())
    for symptom, remedy in _REMEDIES.items():
        if re.search(symptom, reason):
            return f"{reason}; {remedy}"
    return reason


def bootstrap_addresses(options: Mapping[str, Any]) -> set[str]:
    """Return the bootstrap servers as librdkafka logs them: without a protocol, and with a port."""
    addresses = (address.rpartition("/")[2] for address in re.split(r"[,\s]+", str(options.get("bootstrap.servers"))))
    return {address if re.search(r":\d+$", address) else f"{address}:9092" for address in addresses}
