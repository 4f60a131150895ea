"""The JSON text of a Sidekiq job, as Sidekiq's own client writes it (`lib/sidekiq/client.rb`, `job_util.rb`).

Times are seconds with a decimal point: versions up to 7 want float seconds, and version 8, which writes whole
milliseconds, still reads a float as seconds. Arguments are spliced in as text, never parsed.
"""

import math
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from sinks.base import Message, Unsendable
from sinks.shared.attempts import runs_left
from sinks.wire import digits_kept, is_number, json_text, nesting_depth, rfc3339_bytes, uuid_bytes, without_strings

ACTIVE_JOB_CLASS: Final = "ActiveJob::QueueAdapters::SidekiqAdapter::JobWrapper"
"""Rails' own name, which Sidekiq 8's adapter keeps as an alias of its `Sidekiq::ActiveJob::Wrapper`."""
WRAPPERS: Final = frozenset({ACTIVE_JOB_CLASS, "Sidekiq::ActiveJob::Wrapper"})
"""The values that the header `sidekiq` may give as `class`. With one, `kind` is the wrapped class, and the payload is
the job's data as ActiveJob itself serialized it."""

RESERVED_ATTRIBUTES: Final = frozenset({"class", "wrapped", "args", "jid", "created_at", "enqueued_at", "at"})
"""Job attributes that the sink sets itself, and ignores in the header `sidekiq`.

There are two exceptions: a `class` that is in `WRAPPERS`, and `wrapped` = false, which asks for a plain job in a sink
with `active_job`.
"""

KIND: Final = "outbox_kind"
"""The job attribute with the message's kind, if the class has another name."""

_CLASS_ATTRIBUTES: Final = frozenset({"wrapped", "retry", "retry_for", "retry_count", "retries_used", "dead"})
"""The job attributes that an enqueuer does not get."""

EXPECTED_QUEUE: Final = "a queue's name: a text without control characters"
_QUEUE_NAME: Final = re.compile(r"[^\x00-\x1f\x7f]+")
_LOG_LEVELS: Final = frozenset({"debug", "info", "warn", "error", "fatal", "unknown"})

DEFAULT_RETRIES: Final = 25
"""The number of retries that Sidekiq makes if `retry` is true, or any other value that is not an integer."""
MAX_DEPTH: Final = 100
"""The maximum nesting depth that Ruby's JSON library reads and writes (`max_nesting`)."""
_FLOAT: Final = re.compile(rb"(?<!\d)\d++(?:\.\d++(?:[eE][+-]?\d++)?|[eE][+-]?\d++)")
"""A JSON number that Ruby reads as a Float. Each run of digits is scanned once, however long it is."""
_NORMALIZE_TABLE: Final = bytes.maketrans(b"123456789E{", b"000000000e[")
"""Maps all digits to `0`, `E` to `e`, and `{` to `[`, so that a plain substring search finds every variant."""
_MANY_DIGITS: Final = b"0" * 200
_ESCAPE: Final = re.compile(rb"\\(?:u[dD][89abAB]..\\u[dD][c-fC-F]..|(u[dD][89a-fA-F])|.)")
"""An escape in a JSON string. The group matches only half a surrogate pair."""
_JOB_DATA_START: Final = re.compile(rb"\s*\[\s*\{")

_JOB_FORMAT: Final = b'%b,"jid":"%b","created_at":%b%b,"args":%b}'
_JOB_DATA_FORMAT: Final = (
    b'{"job_class":%b,"job_id":"%b","provider_job_id":null,"queue_name":%b,"priority":null,"arguments":%b,'
    b'"executions":0,"exception_executions":{},"enqueued_at":"%b"}'
)


def seconds(microseconds: int) -> bytes:
    """Format microseconds as seconds, always with a decimal point."""
    return b"%d.%06d" % divmod(microseconds, 1_000_000)


def is_queue_name(name: Any) -> bool:
    """Return whether `name` can be the name of a queue."""
    return isinstance(name, str) and bool(_QUEUE_NAME.fullmatch(name))


def _is_text(value: Any) -> bool:
    return isinstance(value, str)


def _is_log_level(value: Any) -> bool:
    return value.lower() in _LOG_LEVELS if isinstance(value, str) else type(value) is int


def _is_line_count(value: Any) -> bool:
    """Return whether Ruby can make an index of `value` with `to_i`."""
    if isinstance(value, str):
        return len(value) <= 18
    return isinstance(value, (int, float)) and abs(value) < 2**63


RULES: Final[Mapping[str, tuple[Callable[[Any], bool], str]]] = {
    # Sidekiq's client refuses invalid values of these attributes.
    "queue": (is_queue_name, EXPECTED_QUEUE),
    "retry_for": (lambda value: is_number(value) and value <= 1_000_000_000, "seconds, up to 1000000000"),
    "tags": (lambda value: isinstance(value, list), "an array"),
    # An invalid value here makes a worker raise outside its retry handling, which loses the job.
    "retry_queue": (lambda value: _is_text(value) and value != "", "a queue's name"),
    "log_level": (_is_log_level, "debug, info, warn, error, fatal, unknown, or a whole number"),
    "backtrace": (_is_line_count, "true, false or a number of lines"),
    "profile": (lambda value: _is_text(value) or is_number(value), "a text"),
    "profiler_options": (lambda value: isinstance(value, dict), "an object"),
    "retry_count": (lambda value: type(value) is int and value >= 0, "a whole number"),
    # An invalid value here breaks a whole page of the Web UI.
    "failed_at": (is_number, "a time as a number"),
    "retried_at": (is_number, "a time as a number"),
    "error_message": (_is_text, "a text"),
    "cattr": (lambda value: isinstance(value, (dict, list)), "an object or an array"),
    # Only the sink reads this attribute.
    "retries_used": (lambda value: type(value) is int and value >= 0, "a whole number"),
}
"""For each job attribute, a check of its value and a description of valid values. Other attributes are not checked.
The gem has the same rules, in `job_attributes.rb`."""

_OFF_IF_FALSE: Final = RULES.keys() - {"queue", "cattr", "retries_used"}
"""The attributes that Sidekiq treats as absent if they are false."""


def attributes(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the job attributes in the header `sidekiq`: `retry`, `queue`, `tags`, … Raises `Unsendable` if it is not
    an object, or Sidekiq would not take an attribute."""
    header = headers.get("sidekiq")
    if header is None:
        return {}
    if not isinstance(header, Mapping):
        raise Unsendable('header "sidekiq" must be an object of job attributes')
    for name, value in header.items():
        is_absent = value is None or (value is False and name in _OFF_IF_FALSE)
        if name in RULES and not is_absent and not RULES[name][0](value):
            raise Unsendable(f'"{name}" in header "sidekiq": expected {RULES[name][1]}')
    if type(header.get("retry_count")) is int and is_number(header.get("retry_for")) and not header.get("failed_at"):
        raise Unsendable('"failed_at" in header "sidekiq": expected a time beside "retry_count" and "retry_for"')
    job_attributes = {name: value for name, value in header.items() if name not in RESERVED_ATTRIBUTES}
    if isinstance(header.get("class"), str) and header["class"] in WRAPPERS:
        job_attributes["class"] = header["class"]
    elif header.get("wrapped") is False:
        job_attributes["wrapped"] = False
    if is_number(job_attributes.get("retry_for")):
        job_attributes["retry_for"] = int(job_attributes["retry_for"])  # Sidekiq's client does the same.
    return job_attributes


class JobWriter:
    """Builds the JSON of the Sidekiq jobs of one batch.

    `claimed_us`, in microseconds since 1970, becomes their `enqueued_at`; `retry`, `active_job` and `enqueuer` are
    the sink's options. `name_of` returns the class of a kind.
    """

    def __init__(
        self,
        claimed_us: int,
        retry: bool | int,
        *,
        active_job: bool,
        name_of: Callable[[str], str] = str,
        enqueuer: str | None = None,
    ) -> None:
        self._name_of = name_of
        self._retry = retry
        self._active_job = active_job and not enqueuer
        self._enqueuer = enqueuer
        self._enqueued_field = b',"enqueued_at":' + seconds(claimed_us)
        self._enqueued_text = rfc3339_bytes(claimed_us)
        self._prefix_cache: dict[tuple[str, str, int | None], bytes] = {}

    def write(self, message: Message, queue: str, overrides: Mapping[str, Any], *, scheduled: bool) -> bytes:
        """Return a message's JSON as a Sidekiq job.

        `overrides` holds the job attributes from the header `sidekiq`. A `scheduled` job gets no `enqueued_at`. Raises
        `Unsendable` if the message is not JSON, or Sidekiq could not read it.
        """
        runs = runs_left(message.headers) if message.headers else None
        prefix = None if overrides else self._prefix_cache.get((message.kind, queue, runs))
        if prefix is None:
            prefix = self._json_prefix(message.kind, queue, overrides, runs)
            if not overrides:
                self._prefix_cache[message.kind, queue, runs] = prefix
        arguments = _arguments(message)
        needs_job_data = self._active_job and "class" not in overrides and "wrapped" not in overrides
        if self._uses_enqueuer(overrides):
            arguments = b"[%b,%b]" % (json_text(self._name_of(message.kind)).encode(), arguments)
        # The job's object encloses the arguments. With ActiveJob, so do `args` and the job data.
        enclosing_levels = 3 if needs_job_data else 1
        _check_readable(arguments, MAX_DEPTH - enclosing_levels, "arguments")
        if "class" in overrides and not _JOB_DATA_START.match(arguments):
            raise Unsendable(
                '"class" in header "sidekiq": expected the job data of ActiveJob, an object, as the payload'
            )
        if needs_job_data:
            arguments = b"[%b]" % self._job_data(message, queue, arguments)
        jid = message.message_id.hex[:24].encode()
        return _JOB_FORMAT % (
            prefix,
            jid,
            seconds(message.created_us),
            b"" if scheduled else self._enqueued_field,
            arguments,
        )

    def _uses_enqueuer(self, overrides: Mapping[str, Any]) -> bool:
        # A job that ActiveJob has serialized has been through its class already.
        return self._enqueuer is not None and "class" not in overrides

    def _json_prefix(self, kind: str, queue: str, overrides: Mapping[str, Any], runs: int | None) -> bytes:
        """Return the start of a job's JSON, without the closing brace: its class, queue, `retry` and `overrides`.

        `runs` is the number of attempts that a job moved from another queue has left.
        """
        if self._uses_enqueuer(overrides):
            # A limit that is meant for the message's class would lose the job while that class is not deployed.
            kept_attributes = {name: value for name, value in overrides.items() if name not in _CLASS_ATTRIBUTES}
            return _checked_prefix(
                {"class": self._enqueuer, **kept_attributes, KIND: kind, "retry": True, "queue": queue}
            )
        default_wrapper = ACTIVE_JOB_CLASS if self._active_job and "wrapped" not in overrides else None
        wrapper = overrides.get("class", default_wrapper)
        # Data that ActiveJob has serialized already contains the class name, so do not rename the kind.
        name = kind if "class" in overrides else self._name_of(kind)
        names = {"class": wrapper, "wrapped": name} if wrapper else {"class": name}
        if name != kind:
            names[KIND] = kind
        retry = self._retry if runs is None or self._retry is False else runs - 1
        job = {**names, "retry": retry, **overrides, "queue": queue}
        if not wrapper:
            job.pop("wrapped", None)
        retries_used = job.pop("retries_used", None)
        if retries_used and job["retry"]:
            max_retries = job["retry"] if type(job["retry"]) is int else DEFAULT_RETRIES
            job["retry"] = max(0, max_retries - retries_used)
        return _checked_prefix(job)

    def _job_data(self, message: Message, queue: str, arguments: bytes) -> bytes:
        """Return the job's data as `ActiveJob::Core#serialize` writes it; locale and time zone are the worker's own
        defaults."""
        job_class = json_text(self._name_of(message.kind)).encode()
        job_id = uuid_bytes(message.message_id)
        return _JOB_DATA_FORMAT % (job_class, job_id, json_text(queue).encode(), arguments, self._enqueued_text)


def _checked_prefix(job: Mapping[str, Any]) -> bytes:
    prefix = digits_kept(job)[:-1].encode()
    _check_readable(prefix, MAX_DEPTH, 'attributes of header "sidekiq"')
    return prefix


def _check_readable(text: bytes, max_depth: int, label: str) -> None:
    """Raise `Unsendable` if Ruby could not read this JSON text, or could not write it back for a retry.

    Args:
        max_depth: the maximum nesting depth of arrays and objects.
        label: the text's name in the error.
    """
    normalized_text = text.translate(_NORMALIZE_TABLE)
    if normalized_text.count(b"[") > max_depth:
        depth = nesting_depth(text)
        if depth > max_depth:
            raise Unsendable(f"{label} {depth} levels deep; a job holds at most {max_depth}, as Ruby reads JSON")
    # Look for long numbers with substring searches first, because a regular expression takes ten times as long.
    may_be_large = b"0e000" in normalized_text or b"0e+000" in normalized_text or _MANY_DIGITS in normalized_text
    if may_be_large and any(math.isinf(float(number)) for number in _FLOAT.findall(without_strings(text))):
        raise Unsendable(f"a number in the {label} is larger than any Float of Ruby")
    if b"\\u" in text and any(_ESCAPE.findall(text)):
        raise Unsendable(f"half a surrogate pair in the {label}: Ruby cannot hold it as UTF-8")


def _arguments(message: Message) -> bytes:
    payload = message.payload
    if payload is None:
        raise Unsendable("a body of bytes: Sidekiq takes JSON only")
    return payload if payload.lstrip().startswith(b"[") else b"[%b]" % payload
