"""Turns a broker's record into a message: from our raw format, from a CloudEvent of any producer, or as it is."""

import base64
import json
import re
import time
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple
from uuid import NAMESPACE_URL, UUID, uuid5

from sinks.base import Message, read_headers
from sinks.contract.sources import JOB, UNREADABLE, BrokerLease, Record
from sinks.references import REFERENCE
from sinks.shared.envelopes.cloudevents import CONTENT_TYPE, JSON_EVENT
from sinks.shared.envelopes.json_events import Event, Malformed, is_json, read_event
from sinks.wire import header_text, is_number

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_ID_BITS: Final = 2**63 - 1
_LAST_MS: Final = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // timedelta(milliseconds=1)
_DEFAULT_TYPES: Final = ("application/json", "application/octet-stream")
_CORE_ATTRIBUTES: Final = ("specversion", "id", "source", "type", "time", "datacontenttype", "partitionkey")
"""The attributes that do not become headers."""
_LEAP_SECOND: Final = re.compile(r"(?<=\d\d:\d\d:)60")


class Unreadable(Exception):
    """A record is neither our message nor a CloudEvent. The text gives the reason, and none of the record's data."""


class Foreign(Unreadable):
    """A record has none of the marks of a relay's message or of a CloudEvent."""


class RawRecord(NamedTuple):
    """A record as its broker has it."""

    location: str
    """The record's location in the broker, as text for an operator."""
    identity: str
    """A unique text that is the same at each delivery of the record. The `message_id` is derived from it, and handlers
    store that id, so the format must never change.
    """
    key: str | None
    data: bytes
    headers: dict[str, Any]
    time_ms: int
    """The record's creation time, in milliseconds since 1970; 0 or less if the broker does not report it."""


def claims_our_format(fields: dict[str, Any]) -> bool:
    return "message_id" in fields and "kind" in fields


def record_of(
    fields: dict[str, Any], key: str | None, data: bytes, headers: dict[str, Any], lease: BrokerLease, position: Any
) -> Record:
    """Return the record of a message. Raises `Unreadable`.

    Args:
        fields: the texts `message_id`, `kind` and `created_at`, as far as the broker has them.
        headers: the other headers. They stay unchanged, for the dead message of a record that cannot be read.
    """
    headers = dict(headers)
    is_text = False
    try:
        if REFERENCE in headers:
            raise Unreadable("its payload is stored elsewhere, and a local sink does not fetch large payloads")
        if event := _event_of(fields, data, headers):
            attributes, data, is_text = event
            fields = _unwrap(attributes, headers)
            key = key or _attribute_text(attributes, "partitionkey")
        elif "message_id" not in fields or "kind" not in fields:
            raise Foreign("it has no message_id, or no kind")
        job = _pop_job_header(headers)
        message_id = UUID(fields["message_id"])
        kind = fields["kind"]
        created_at = fields.get("created_at")
        created_us = (
            (datetime.fromisoformat(created_at) - _EPOCH) // _MICROSECOND if created_at else time.time_ns() // 1000
        )
    except Malformed as error:
        raise Unreadable(f"it is no valid CloudEvent: {error}") from None
    except KeyError as error:
        raise Unreadable(f"it has no {error.args[0]}") from None
    except ValueError, TypeError, AttributeError, RecursionError:
        raise Unreadable("its message_id, its created_at or its envelope is malformed") from None
    if not (isinstance(kind, str) and 0 < len(kind) <= 255):
        raise Unreadable("its kind does not have 1 to 255 characters")
    is_body = is_text or "body" in job or not is_json(data)
    payload = None if is_body else data
    body = data if is_body else None
    # The id is negative so that it matches no outbox row. It is as unique and as stable as the `message_id`.
    numeric_id = -(message_id.int & _ID_BITS)
    values = (numeric_id, kind, job.get("key", key), payload, body, headers, message_id, 1, created_us, ())
    return Record(tuple.__new__(Message, values), lease, position, 0, job.get("max_attempts"), job.get("expires_at"))


def plain_record(
    error: Unreadable, raw_record: RawRecord, foreign_kind: str | None, lease: BrokerLease, position: Any
) -> Record:
    """Return a `Record` for a broker's record that `record_of` has refused.

    A foreign record becomes a job of `foreign_kind`, if that is set. Any other record gets a `problem`, and keeps its
    raw content.
    """
    location, identity, key, data, headers, time_ms = raw_record
    is_foreign = isinstance(error, Foreign)
    now_us = time.time_ns() // 1000
    if not (is_foreign and foreign_kind):
        message = Message(0, UNREADABLE, key, None, data, headers, uuid5(NAMESPACE_URL, location), 1, now_us)
        return Record(message, lease, position, problem=f"{location} cannot be read: {error}", is_foreign=is_foreign)
    message_id = uuid5(NAMESPACE_URL, identity)
    is_body = not is_json(data)
    payload = None if is_body else data
    body = data if is_body else None
    created_us = 1000 * time_ms if 0 < time_ms < _LAST_MS else now_us
    message = Message(
        -(message_id.int & _ID_BITS), foreign_kind, key, payload, body, headers, message_id, 1, created_us
    )
    return Record(message, lease, position)


def text_of(value: bytes | None) -> str:
    """Return a key, or a header's name or value, as a text that PostgreSQL takes. Binary values stay distinct."""
    try:
        text = value.decode() if value else ""
        if "\0" not in text:
            return text
    except UnicodeDecodeError:
        pass
    return "base64:" + base64.b64encode(value or b"").decode()


def _event_of(fields: dict[str, Any], data: bytes, headers: dict[str, Any]) -> Event | None:
    """Return the CloudEvent of a record, and remove its parts from `headers`; None if the record is raw.

    The record decides and not the configuration, because a log keeps the records from before a change of envelope.
    """
    if len(fields) == 3:
        # On Redis and SQS, the relay sends all three raw fields together with its CloudEvents. An event whose id is not
        # the `message_id` was built by the writer, so it is a payload and stays wrapped.
        if headers.get(CONTENT_TYPE) != JSON_EVENT:
            return None
        if not data.startswith(b'{"specversion":"1.0","id":"%b"' % fields["message_id"].encode()):
            return None
        del headers[CONTENT_TYPE]
        return read_event(data)
    # If the header occurs in several spellings, `max` picks the lowercase name.
    type_header = max((name for name in headers if name.lower() == CONTENT_TYPE), default=CONTENT_TYPE)
    content_type = headers.get(type_header)
    is_structured = str(content_type).partition(";")[0].strip().lower() == "application/cloudevents+json"
    if "ce_specversion" in headers:
        attributes = {name[3:]: headers.pop(name) for name in list(headers) if name.startswith("ce_")}
        if not is_structured:
            headers |= fields
            return Event({**attributes, "datacontenttype": headers.pop(type_header, None)}, data)
    elif claims_our_format(fields) and content_type != JSON_EVENT:
        return None
    # Also inspect the data, because no CloudEvents binding makes producers send a content type on SQS or Redis.
    if not (is_structured or (b'"specversion"' in data and _has_version(data))):
        return None
    headers.pop(type_header, None)
    return read_event(data)


def _has_version(data: bytes) -> bool:
    try:
        return "specversion" in read_event(data).attributes
    except Malformed:
        return False


def _unwrap(attributes: dict[str, Any], headers: dict[str, Any]) -> dict[str, Any]:
    """Return the raw fields of an event, and add its extensions to `headers`."""
    headers |= {name: value for name, value in attributes.items() if name not in _CORE_ATTRIBUTES}
    if attributes.get("datacontenttype") not in (None, *_DEFAULT_TYPES):
        headers[CONTENT_TYPE] = attributes["datacontenttype"]
    # RFC 3339 allows lowercase letters and leap seconds, and Python does not.
    created_at = _LEAP_SECOND.sub("59", attributes.get("time", "").upper())
    return {"message_id": _message_id_of(attributes), "kind": attributes["type"], "created_at": created_at}


def _message_id_of(attributes: dict[str, Any]) -> str:
    """Return an event's id if it is a UUID. Otherwise derive a UUID from the source and the id, because an id is unique
    only within its source.

    Handlers keep these ids to recognize duplicates, so the formula must never change.
    """
    if not (event_id := _attribute_text(attributes, "id")):
        raise Unreadable("it has no id")
    try:
        return str(UUID(event_id))
    except ValueError:
        return str(uuid5(NAMESPACE_URL, json.dumps([_attribute_text(attributes, "source"), event_id])))


def _attribute_text(attributes: dict[str, Any], name: str) -> str | None:
    """Return an attribute as the text that it has in binary mode. Raises `ValueError` if it is not valid Unicode."""
    return header_text(attributes[name]).encode().decode() if name in attributes else None


def _pop_job_header(headers: dict[str, Any]) -> dict[str, Any]:
    """Remove the header `JOB` and return its content. Restore the JSON types of the other headers."""
    if JOB not in headers:
        return {}
    job: dict[str, Any] = json.loads(headers.pop(JOB))
    attempts = job.get("max_attempts", 1)
    expires_at = job.get("expires_at", 0)
    has_valid_attempts = type(attempts) is int and 0 < attempts < 2**31
    has_valid_expiry = is_number(expires_at) and 0 <= expires_at < _LAST_MS / 1000
    if not (isinstance(job.get("key", ""), str) and has_valid_attempts and has_valid_expiry):
        raise Unreadable(f'its header "{JOB}" is malformed')
    for name in job.get("json", ()):
        if isinstance(headers.get(name), str):
            headers[name] = read_headers(headers[name])
    return job
