"""Classifies the error codes of Kafka and librdkafka, and forwards librdkafka's log lines.

All codes are in librdkafka's `rdkafka.h`; a leading underscore marks those that the client raises itself. Which codes
apply to a whole record batch was observed with librdkafka 2.16 and Apache Kafka 4.1.
"""

import logging
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto
from typing import Any, Final

from confluent_kafka import KafkaException

from sinks.base import Defer, Outcome, Reject, Retry, SinkUnavailable
from sinks.basics.events import Events

log = Events("sinks.kafka")

LOG_INTERVAL_S: Final = 60.0
_RECENT_FAILURE_S: Final = 40.0
"""Seconds for which a failure counts as recent. librdkafka logs a persistent failure again every 30 seconds."""
_MAX_LINE_KINDS: Final = 1000


class ErrorClass(Enum):
    """The class of an error in a delivery report, which decides how the message is handled."""

    BAD_RECORD = auto()
    """Some record of the record batch is invalid or too large. Resending each record alone shows which one."""
    PRODUCER = auto()
    """The producer itself failed. A new producer may resend the message."""
    UNKNOWN = auto()
    """A timeout or a broken connection: the message may have arrived."""
    CLUSTER = auto()
    """The whole cluster is unavailable, or refuses this client's login."""
    TOPIC = auto()
    """The topic is missing, denied, throttled or short of replicas. Also any unlisted code that is not fatal."""


_BAD_RECORD = (
    "MSG_SIZE_TOO_LARGE RECORD_LIST_TOO_LARGE INVALID_RECORD INVALID_TIMESTAMP INVALID_MSG _INVALID_DIFFERENT_RECORD"
)
_PRODUCER = (
    "_FATAL _PURGE_QUEUE _GAPLESS_GUARANTEE _STATE _FENCED _RETRY PRODUCER_FENCED TRANSACTION_ABORTABLE "
    "OUT_OF_ORDER_SEQUENCE_NUMBER DUPLICATE_SEQUENCE_NUMBER UNKNOWN_PRODUCER_ID INVALID_PRODUCER_EPOCH "
    "INVALID_PRODUCER_ID_MAPPING INVALID_TXN_STATE"
)
# `_DESTROY` is reported for messages for a topic that was just deleted, too.
_UNKNOWN = (
    "_DESTROY _MSG_TIMED_OUT _TIMED_OUT _TIMED_OUT_QUEUE _PURGE_INFLIGHT _TRANSPORT REQUEST_TIMED_OUT NETWORK_EXCEPTION"
)
_DENIED = (
    "_AUTHENTICATION SASL_AUTHENTICATION_FAILED UNSUPPORTED_SASL_MECHANISM ILLEGAL_SASL_STATE "
    "CLUSTER_AUTHORIZATION_FAILED GROUP_AUTHORIZATION_FAILED TRANSACTIONAL_ID_AUTHORIZATION_FAILED"
)
_CLUSTER = "_SSL _RESOLVE _ALL_BROKERS_DOWN UNSUPPORTED_VERSION INVALID_TRANSACTION_TIMEOUT " + _DENIED

_CODES = {
    ErrorClass.BAD_RECORD: _BAD_RECORD,
    ErrorClass.PRODUCER: _PRODUCER,
    ErrorClass.UNKNOWN: _UNKNOWN,
    ErrorClass.CLUSTER: _CLUSTER,
}
_CLASSES = {name: kind for kind, names in _CODES.items() for name in names.split()}

_DENIED_NAMES = frozenset(_DENIED.split())
_MISSING = frozenset({"UNKNOWN_TOPIC_OR_PART", "_UNKNOWN_TOPIC", "_UNKNOWN_PARTITION", "LEADER_NOT_AVAILABLE"})
NO_ANSWER: Final = frozenset({"_TIMED_OUT", "_TRANSPORT", "_ALL_BROKERS_DOWN", "_DESTROY"})
"""The error codes of a request that no broker has answered."""
_TOO_LARGE = frozenset({"MSG_SIZE_TOO_LARGE", "RECORD_LIST_TOO_LARGE"})
_HELP = {
    "UNKNOWN_TOPIC_OR_PART": "the topic does not exist",
    "_UNKNOWN_TOPIC": "the topic does not exist",
    "TOPIC_AUTHORIZATION_FAILED": "not authorized to write to the topic",
    "CLUSTER_AUTHORIZATION_FAILED": "not authorized to write to any topic (or IDEMPOTENT_WRITE is missing)",
}
NO_KEY: Final = "the message has no key, and a compacted topic (cleanup.policy=compact) takes only messages with one"


def error_of(exception: BaseException) -> Any:
    """The `KafkaError` inside a `KafkaException`."""
    return exception.args[0]


@contextmanager
def as_outage(prefix: str = "") -> Iterator[None]:
    """Convert a `KafkaException` into `SinkUnavailable(unknown=False)`, whose reason starts with `prefix`."""
    try:
        yield
    except KafkaException as error:
        raise SinkUnavailable(prefix + describe(error_of(error)), unknown=False) from error


def error_class(error: Any) -> ErrorClass:
    """Return the class of a `KafkaError`. An unlisted code is `PRODUCER` if the error is fatal, else `TOPIC`."""
    return _CLASSES.get(error.name(), ErrorClass.PRODUCER if error.fatal() else ErrorClass.TOPIC)


def never_arrived(error: Any) -> bool:
    """Return True if a delivery report with this error proves that Kafka did not store the message."""
    return error_class(error) is ErrorClass.BAD_RECORD or denied(error) or error.name() in _HELP


def denied(error: Any) -> bool:
    """Return True if the error refuses this client's credentials, or a permission that all topics need."""
    return error.name() in _DENIED_NAMES


def too_large(error: Any) -> bool:
    """Return True if the error refuses a record or a record batch for its size."""
    return error.name() in _TOO_LARGE


def missing(error: Any) -> bool:
    """Return True if the error means that the topic does not exist, or has no leader yet."""
    return error.name() in _MISSING


def describe(error: Any) -> str:
    """Return a `KafkaError` as one line of at most 300 characters, which holds no message data."""
    name = error.name()
    text = _HELP.get(name) or error.str()
    return " ".join(f"{text} ({name})".split())[:300]


def outcome_alone(error: Any, topic: str, size: int, limit: str, *, has_key: bool = True) -> Outcome:
    """Return the outcome of a message that Kafka refused in a record batch of its own: `Reject` if it is too large or
    an `INVALID_RECORD`, else `Retry`.

    The other arguments only shape the reason: `size` is the record's size in bytes, `limit` describes the topic's size
    limit, and without `has_key` the reason adds that compacted topics need a key.
    """
    if too_large(error):
        return reject(size, f"topic {topic} takes {limit}")
    reason = f"topic {topic}: {describe(error)}"
    if error.name() != "INVALID_RECORD":
        return Retry(reason)
    return Reject(reason if has_key else f"{reason}: {NO_KEY}")


def reject(size: int, limit: str) -> Reject:
    """Return the `Reject` for a message of `size` bytes that is too large. `limit` is a phrase for the reason, such as
    "topic t takes 1000".
    """
    return Reject(f"too large: {size} bytes, and {limit}", too_large=True)


def deferral(error: Any, topic: str) -> Defer:
    """Return the `Defer` for a `KafkaError`: of the whole sink if its class is `CLUSTER`, else of `topic` only."""
    if error_class(error) is ErrorClass.CLUSTER:
        return Defer(describe(error))
    return Defer(f"topic {topic}: {describe(error)}", topic)


class LibraryLog:
    """The `logger` of librdkafka clients. It keeps each line's level, and limits the rate of repeated lines.

    While a broker is down, every connection of every producer logs that several times a second. So one line of each
    kind is written every `every_s` seconds, with the number of suppressed lines. Debug lines are never suppressed.
    """

    def __init__(self, every_s: float = LOG_INTERVAL_S) -> None:
        self._every_s = every_s
        self._lock = threading.Lock()
        self._kinds: dict[tuple[str, str, int], tuple[float, int]] = {}
        """(client, facility, level) → the monotonic time of the last written line, and the lines suppressed since."""
        self._failures: dict[str, tuple[float, str]] = {}
        """client.id → the monotonic time and the text of the last failure of a connection."""

    def log(self, level: int, message: str, *arguments: Any) -> None:
        """Log one librdkafka line, unless the rate limit suppresses it. `arguments` fill the format `message`, and
        start with the facility, such as `FAIL`, and the client's name.
        """
        if level > logging.DEBUG and len(arguments) > 1:
            facility = str(arguments[0])
            client = str(arguments[1])
            if facility == "FAIL":
                self._failures[client.rpartition("#")[0]] = time.monotonic(), str(arguments[-1])
            suppressed_count = self._count_line((client.partition("#")[0], facility, level))
            if suppressed_count is None:
                return
            if suppressed_count:
                message = f"{message} (%d more lines like this were left out)"
                arguments = (*arguments, suppressed_count)
        log.log(level, message, *arguments)

    def last_failure(self, client_id: str) -> str:
        """Return the text of the last failure of a connection of the clients with this id. Empty if none is recent."""
        logged_at, text = self._failures.get(client_id, (0.0, ""))
        return text if time.monotonic() - logged_at < _RECENT_FAILURE_S else ""

    def _count_line(self, kind: tuple[str, str, int]) -> int | None:
        """Count a line of this kind (client, facility, level). Return None if it must be suppressed, else the number of
        such lines that were suppressed since the last written one.
        """
        now = time.monotonic()
        with self._lock:
            written_at, suppressed_count = self._kinds.get(kind, (-self._every_s, 0))
            if now - written_at < self._every_s:
                self._kinds[kind] = (written_at, suppressed_count + 1)
                return None
            if len(self._kinds) >= _MAX_LINE_KINDS:
                self._kinds.clear()
            self._kinds[kind] = (now, 0)
            return suppressed_count


library_log: Final = LibraryLog()
