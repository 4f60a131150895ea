"""A job as read from another library's table, and the message content that it is translated to."""

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from relay.database.decoding import depth_of


class Job(NamedTuple):
    """A job as a library's `take` or `sample` statement returns it."""

    id: str
    queue: str | None
    """The job's queue, which becomes the message header `queue`."""
    kind: str
    body: bytes
    key: str | None
    """The ordering key: jobs with the same key run one after the other. None: no key."""
    run_at: str | None
    """The time at which the job is due, as PostgreSQL's text of a timestamptz; None: now."""
    attempts: int
    """The number of attempts before the move."""
    max_attempts: int | None
    """The job's own limit of attempts; None: the sink's limit applies."""
    priority: int | None
    headers: Mapping[str, Any]
    reserved: bool = False
    """True if the job has a head start: its time is a few seconds ahead, which hides it from native workers."""


class Content(NamedTuple):
    """The message that a job is translated to. Exactly one of `payload` and `body` is set."""

    kind: str
    payload: str | None
    """JSON text."""
    body: bytes | None = None
    """The message's bytes, if they are not sent as JSON."""
    headers: Mapping[str, Any] = {}
    """Headers in addition to `adopted_from`, `native_id`, `queue` and those of `Job.headers`."""
    key: str | None = None


class Untranslatable(NamedTuple):
    """The result for a job whose body cannot be translated. `reason` is logged, so it must not quote the job's data.

    The job stays in its table, unless the adoption has `otherwise = "raw"`.
    """

    reason: str


DEEPEST: Final = 500
"""The maximum nesting depth of a JSON body. Both Python's parser and PostgreSQL's accept this depth."""


def raw(job: Job, *, is_json: bool = False) -> Content | Untranslatable:
    """Translate a job by using its body unchanged as the payload. Returns `Untranslatable` if the body is not JSON.

    Args:
        is_json: the body has the type json or jsonb, so that PostgreSQL has checked its syntax.
    """
    if is_json and job.body and not _is_too_deep(job.body):
        try:
            return Content(job.kind, job.body.decode(), key=job.key)
        except UnicodeDecodeError:
            pass  # `parse` gives the reason.
    parsed = _parse(job.body, _SYNTAX_DECODER)
    if isinstance(parsed, Untranslatable):
        return parsed
    return Content(job.kind, job.body.decode(), key=job.key)


class Parsed(NamedTuple):
    """The value of a valid JSON text."""

    value: Any


def parse(body: bytes) -> Parsed | Untranslatable:
    """Parse a JSON body. Returns `Untranslatable` for invalid UTF-8, invalid JSON, NaN, or too deep a nesting."""
    return _parse(body, _DECODER)


def _parse(body: bytes, decoder: json.JSONDecoder) -> Parsed | Untranslatable:
    if _is_too_deep(body):
        return Untranslatable(f"its body is nested deeper than {DEEPEST} levels")
    try:
        return Parsed(decoder.decode(body.decode()))
    except UnicodeDecodeError:
        return Untranslatable("its body is not valid UTF-8")
    except ValueError:
        return Untranslatable("its body is not JSON")


def _is_too_deep(body: bytes) -> bool:
    return len(body) > DEEPEST and body.count(b"[") + body.count(b"{") > DEEPEST and depth_of(body) > DEEPEST


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is no JSON")


_DECODER: Final = json.JSONDecoder(parse_constant=_reject_constant)
_SYNTAX_DECODER: Final = json.JSONDecoder(parse_constant=_reject_constant, parse_int=str)
"""Accepts what PostgreSQL accepts. Python refuses to convert a number with thousands of digits."""
