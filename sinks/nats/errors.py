"""Maps JetStream's replies to outcomes. None of these outcomes counts as an attempt.

| answer | cause | outcome |
| --- | --- | --- |
| a sequence number, also with `duplicate` | stored, now or before | `Delivered` |
| `duplicate` without a sequence number, 10158 | a cluster is still storing an earlier copy | uncounted `Retry` |
| the same, before 2.12 | also: a full stream refused an earlier copy | sent again under a spare id |
| 10054, 10097, 10077 "message too large" | over `max_msg_size`; headers over 64 KiB | `Reject` |
| any other error, such as 10077, 10002, 10109 | the stream or account is full; it is sealed | `Defer` of the subject |
| status 503 | no stream has the subject, or it has no leader | `Defer` of the subject |
| any other status, such as 429 | the stream is overloaded | `Defer` of the subject |
| "Permissions Violation for Publish" | the user may not publish there | `Defer` of the subject |
| "Maximum Payload Violation" | over the account's `max_payload` | `Reject` |
| any other `-ERR`, or the connection ends | a login, the inbox's permission, a shutdown | the sink is unavailable |

Sources: `server/errors.json`, `stream.go`, `jetstream_cluster.go`, `store.go` and `client.go` of nats-io/nats-server.
"""

import json
import re
from collections.abc import Mapping
from typing import Any, Final

from nats.aio.msg import Msg

from sinks.base import DELIVERED, Defer, Outcome, Reject, Retry

NO_RESPONDERS: Final = "503"
TOO_LARGE: Final = frozenset({10054, 10097})
WRONG_LAST_ID: Final = 10070
STORE_FAILED: Final = 10077
DUPLICATE_IN_PROCESS: Final = 10158

NO_STREAM: Final = "no stream has this subject, or its stream has no leader"
UNACKNOWLEDGED: Final = (
    "no acknowledgement, although NATS responds: the stream may have no_ack, or have lost its quorum"
)
DENIED: Final = "permissions violation: the user may not publish to this subject"
IN_PROCESS: Final = Retry("an earlier copy is still being stored", counted=False)

# nats-py turns the server's texts into lower case.
PUBLISH_DENIED: Final = re.compile(r'permissions violation for publish to "(.*)"')
MAX_PAYLOAD: Final = "maximum payload violation"


def read_json(reply: Msg) -> Mapping[str, Any]:
    """Return a reply's JSON object, or an empty dict if the reply is anything else."""
    try:
        content = json.loads(reply.data.decode())
    except ValueError, RecursionError:
        return {}
    return content if isinstance(content, dict) else {}


def code_of(reply: Msg) -> object:
    """Return the `err_code` of a reply, or None if the reply is not a JetStream error."""
    error = read_json(reply).get("error")
    return error.get("err_code") if isinstance(error, dict) else None


def read_acknowledgement(reply: Msg, subject: str) -> tuple[Outcome, str | None] | None:
    """Return the outcome of a message to `subject`, and `STREAM:SEQUENCE` if it is stored.

    Return None if the reply is not from JetStream. Any subscriber of the subject can send a reply.
    """
    status = reply.headers.get("Status") if reply.headers else None
    if status:
        return Defer(NO_STREAM if status == NO_RESPONDERS else f"NATS answered with status {status}", subject), None
    content = read_json(reply)
    error = content.get("error")
    stream = content.get("stream")
    sequence = content.get("seq")
    if isinstance(error, dict) and isinstance(error.get("err_code"), int):
        return _outcome_of_error(error["err_code"], str(error.get("description")), subject), None
    if error is None and isinstance(stream, str) and isinstance(sequence, int):
        return (DELIVERED, f"{stream}:{sequence}") if sequence else (IN_PROCESS, None)
    return None


def _outcome_of_error(code: int, text: str, subject: str) -> Outcome:
    reason = f"{text} (JetStream error {code})"
    if code in TOO_LARGE or (code == STORE_FAILED and re.match("message too? large", text)):
        return Reject(reason, too_large=True)
    return IN_PROCESS if code == DUPLICATE_IN_PROCESS else Defer(reason, subject)


def describe(error: BaseException) -> str:
    """Return the reason for a failed connection."""
    text = str(error)
    return text.removeprefix("nats: ") if text.startswith("nats: ") else f"{type(error).__name__}: {text}".rstrip(": ")
