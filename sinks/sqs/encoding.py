"""Encodes the entries of `SendMessageBatch` in one step.

botocore walks its model for each field, which takes a twentieth of a send's CPU time. In SQS's JSON protocol that walk
only copies, so botocore never gets the entries. The user's hooks still see them, and can change them.
"""

from __future__ import annotations

import json
from base64 import b64encode
from typing import Any, Final

_ASIDE: Final = "outbox_relay_entries"
_encode: Final = json.JSONEncoder(default=lambda blob: b64encode(blob).decode()).encode


def encode_entries_directly(client: Any) -> None:
    """Register the hooks with a boto3 client that makes no other call than `SendMessageBatch`."""
    model = client.meta.service_model
    if getattr(model, "resolved_protocol", model.protocol) == "json":
        # The hooks of a longer name run earlier. So these two run directly before and after botocore's encoding.
        client.meta.events.register_last("before-parameter-build", _take_entries)
        client.meta.events.register_first("before-call.sqs.SendMessageBatch", _put_entries)


def _take_entries(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    context[_ASIDE] = params, params.pop("Entries")


def _put_entries(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    arguments, entries = context.pop(_ASIDE)
    arguments["Entries"] = entries
    params["body"] = _encode(arguments).encode()
