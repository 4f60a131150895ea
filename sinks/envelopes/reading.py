"""Turns what a sink has sent to a broker back into its message, from the raw format or from a CloudEvent."""

from __future__ import annotations

import base64
import json
import time
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NoReturn
from uuid import NAMESPACE_URL, UUID, uuid5

from sinks.base import Message, read_headers
from sinks.envelopes.cloudevents import CONTENT_TYPE, JSON_EVENT
from sinks.references import REFERENCE
from sinks.sources import JOB, UNREADABLE, Lease, Record

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_ID_BITS: Final = 2**63 - 1
_DEFAULT_TYPES: Final = ("application/json", "application/octet-stream")


class Unreadable(Exception):
    """A record is not one of our messages. The text gives the reason, and none of the record's data."""


def _refuse(constant: str) -> NoReturn:
    raise ValueError(constant)


_check_json: Final = json.JSONDecoder(parse_int=len, parse_float=len, parse_constant=_refuse).decode
"""Accepts what PostgreSQL's type `json` does: numbers of any length, and no NaN."""


def record_of(
    fields: dict[str, Any], key: str | None, data: bytes, headers: dict[str, Any], lease: Lease, position: Any
) -> Record:
    """Return the record of a message. Raises `Unreadable`.

    Args:
        fields: the texts `message_id`, `kind` and `created_at`, as far as the broker has them.
        headers: the other headers. The message takes this dictionary over.
    """
    job: dict[str, Any] = {}
    try:
        if headers:
            if REFERENCE in headers:
                raise Unreadable("its payload is stored elsewhere, and a local sink does not fetch large payloads")
            if event := _event_of(fields, data, headers):
                attributes, data = event
                fields, key = _unwrap(attributes, headers), key or attributes.get("partitionkey")
            job = _take_job(headers)
        message_id, kind = UUID(fields["message_id"]), fields["kind"]
        created = fields.get("created_at")
        created_us = (datetime.fromisoformat(created) - _EPOCH) // _MICROSECOND if created else time.time_ns() // 1000
    except KeyError as error:
        raise Unreadable(f"it has no {error.args[0]}") from None
    except (ValueError, TypeError, AttributeError, RecursionError):
        raise Unreadable("its message_id, its created_at or its envelope is malformed") from None
    if not (isinstance(kind, str) and 0 < len(kind) <= 255):
        raise Unreadable("its kind does not have 1 to 255 characters")
    payload, body = (data, None) if "body" not in job and _is_json(data) else (None, data)
    # No row has this id. It is as unique and as stable as the `message_id`.
    number = -(message_id.int & _ID_BITS)
    values = (number, kind, job.get("key", key), payload, body, headers, message_id, 1, created_us, ())
    return Record(tuple.__new__(Message, values), lease, position, 0, job.get("max_attempts"))


def unreadable(
    error: Unreadable, place: str, key: str | None, data: bytes, headers: dict[str, Any], lease: Lease, position: Any
) -> Record:
    """Return the record that keeps an unreadable one as a dead message. `place` says where that is in its broker."""
    message = Message(0, UNREADABLE, key, None, data, headers, uuid5(NAMESPACE_URL, place), 1, time.time_ns() // 1000)
    return Record(message, lease, position, problem=f"{place} cannot be read: {error}")


def text_of(value: bytes | None) -> str:
    return value.decode(errors="replace") if value else ""


def _is_json(data: bytes) -> bool:
    try:
        _check_json(data.decode())
    except (ValueError, RecursionError):
        return False
    return True


def _event_of(fields: dict[str, Any], data: bytes, headers: dict[str, Any]) -> tuple[dict[str, Any], bytes] | None:
    """Return the attributes and the data of a CloudEvent; None if the record is raw.

    The record decides and not the configuration, because a log keeps the records from before a change of envelope.
    """
    is_raw = len(fields) == 3
    if "ce_specversion" in headers and not is_raw:
        attributes = {name[3:]: headers.pop(name) for name in list(headers) if name.startswith("ce_")}
        headers |= fields
        return {**attributes, "datacontenttype": headers.pop(CONTENT_TYPE, None)}, data
    if headers.get(CONTENT_TYPE) != JSON_EVENT:
        return None
    # Redis and SQS have the raw fields beside an event. A writer's own event has another id.
    if is_raw and not data.startswith(b'{"specversion":"1.0","id":"%b"' % fields["message_id"].encode()):
        return None
    del headers[CONTENT_TYPE]
    # The payload is cut out, so that it keeps its bytes.
    head, has_payload, rest = data.partition(b',"data":')
    attributes = json.loads(head + b"}" if has_payload else data)
    return attributes, rest[:-1] if has_payload else base64.b64decode(attributes.pop("data_base64", ""))


def _unwrap(attributes: dict[str, Any], headers: dict[str, Any]) -> dict[str, Any]:
    """Return the raw fields of an event, and add its extensions to `headers`."""
    own = ("specversion", "id", "source", "type", "time", "datacontenttype", "partitionkey")
    headers |= {name: value for name, value in attributes.items() if name not in own}
    if attributes.get("datacontenttype") not in (None, *_DEFAULT_TYPES):
        headers[CONTENT_TYPE] = attributes["datacontenttype"]
    return {"message_id": attributes["id"], "kind": attributes["type"], "created_at": attributes.get("time")}


def _take_job(headers: dict[str, Any]) -> dict[str, Any]:
    """Remove the header `JOB` and return its content. Give the other headers their types back."""
    if JOB not in headers:
        return {}
    job: dict[str, Any] = json.loads(headers.pop(JOB))
    attempts = job.get("max_attempts", 1)
    if not (isinstance(job.get("key", ""), str) and type(attempts) is int and 0 < attempts < 2**31):
        raise Unreadable(f'its header "{JOB}" is malformed')
    for name in job.get("json", ()):
        if isinstance(headers.get(name), str):
            headers[name] = read_headers(headers[name])
    return job
