"""Turns the arguments of a job's call into its payload.

Unless the job has `typed=True`, a value is always accepted if plain JSON or the application's `set_json_default` can
serialize it. Applications rely on the form in which their jobs receive such values.
"""

from __future__ import annotations

import json
import warnings
from collections.abc import Mapping
from typing import Any

from relay.errors import InvalidMessage
from relay.write.json_text import json_text
from sinks.local.arguments.codecs import Mismatch
from sinks.local.arguments.plan import has_non_string_keys, is_plain
from sinks.local.definition import JobDefinition


def payload_of(job: JobDefinition, arguments: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the JSON payload, and the original values of the arguments that the worker must convert back from JSON.

    Raises:
        InvalidMessage: an argument cannot be stored as JSON and restored unchanged. The error names the argument.
    """
    payload = dict(arguments)
    converted_args = dict[str, Any]()
    for name, value in arguments.items():
        if job.typed or (job.typed is None and not _needs_no_conversion(value)):
            payload[name], is_converted = _encode(job, name, value)
            if is_converted:
                converted_args[name] = value
    return payload, converted_args


def _encode(job: JobDefinition, name: str, value: Any) -> tuple[Any, bool]:
    try:
        json_value, is_converted = job.plan.encode(name, value)
    except Mismatch as error:
        if job.typed or not _is_serializable(value):
            raise InvalidMessage(f"{job.kind}(): {error.path}: {error}") from None
        if has_non_string_keys(value):
            _warn(job, f"the keys in {name} arrive as text ({error.path}: {error})")
        return value, False
    if is_converted and not job.typed and _needs_json_default(value) and _is_serializable(value):
        _warn(job, f"{name} arrives as set_json_default writes it: choose with @job(typed=True) or @job(typed=False)")
        return value, False
    return json_value, is_converted


def _needs_no_conversion(value: Any) -> bool:
    try:
        return is_plain(value)
    except RecursionError:
        return True


def _is_serializable(value: Any) -> bool:
    try:
        json_text(value, "")
    except InvalidMessage:
        return False
    return True


def _needs_json_default(value: Any) -> bool:
    try:
        json.dumps(value)
    except (TypeError, ValueError):
        return True
    return False


def _warn(job: JobDefinition, text: str) -> None:
    # This `stacklevel` attributes the warning to the application's call of `enqueue`.
    warnings.warn(f"job {job.kind}: {text}", FutureWarning, stacklevel=6)
