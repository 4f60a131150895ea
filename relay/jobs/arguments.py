"""Turns the arguments of a job's call into its payload.

Unless the job has `typed=True`, a value that its annotation cannot convert is still accepted if plain JSON or the
application's `set_json_default` can serialize it, and the worker can pass that JSON to the function.
"""

import warnings
from collections.abc import Mapping
from typing import Any

from relay.errors import InvalidMessage
from relay.write.json_text import json_text
from sinks.local.arguments.codecs import Mismatch
from sinks.local.arguments.plan import has_non_string_keys, is_plain, parse_exactly
from sinks.local.definition import JobDefinition


def payload_of(job: JobDefinition, arguments: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the JSON payload, and the original values of the arguments that the worker must convert back from JSON.

    Raises:
        InvalidMessage: an argument does not fit its annotation, or cannot be stored as JSON and restored unchanged.
    """
    payload = dict(arguments)
    converted_args = dict[str, Any]()
    if job.typed is False:
        return payload, converted_args
    for name, value in arguments.items():
        try:
            payload[name], is_converted = _encode(job, name, value)
        except Mismatch as error:
            raise InvalidMessage(f"{job.kind}(): {error.path}: {error}") from None
        if is_converted:
            converted_args[name] = value
    return payload, converted_args


def _encode(job: JobDefinition, name: str, value: Any) -> tuple[Any, bool]:
    """Return the argument for the payload, and whether it was converted. Raises `Mismatch`."""
    if not job.typed and _is_json(value):
        if not job.plan.fits(name, value):
            job.plan.conform(name, value)
        return value, False
    try:
        return job.plan.encode(name, value)
    except Mismatch as error:
        if job.typed or (text := _text_of(value)) is None:
            raise
        job.plan.conform(name, parse_exactly(text))
        if has_non_string_keys(value):
            _warn(job, f"the keys in {name} arrive as text ({error.path}: {error})")
        return value, False


def _is_json(value: Any) -> bool:
    try:
        return is_plain(value)
    except RecursionError:
        return False


def _text_of(value: Any) -> str | None:
    """Return the JSON that a payload would have for this value, or None if there is none."""
    try:
        return json_text(value, "")
    except InvalidMessage:
        return None


def _warn(job: JobDefinition, text: str) -> None:
    # This `stacklevel` attributes the warning to the application's call of `enqueue`.
    warnings.warn(f"job {job.kind}: {text}", FutureWarning, stacklevel=6)
