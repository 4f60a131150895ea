"""Classifies Redis errors by their texts.

The same error has several spellings. For a command inside a script, Redis 6.2 reports ``@user_script: 7: -OOM command
not allowed …``, while Redis 7 and Valkey report ``OOM command not allowed …``. redis-py strips the error codes that it
knows, and raises a specific exception class instead. These spellings were observed with Redis 6.2, 7.0 and 8.0, and
Valkey 8.1 and 9.1.
"""

import re

from redis import exceptions as redis

from sinks.base import Defer, Outcome, Reject, Retry
from sinks.key_order import AFTER_FAILURE

BEHIND = "BEHIND"
"""The script's status for a message that it did not push because an earlier one of its key failed."""

BEFORE = "BEFORE"
"""The script's status for a message that an earlier claim had pushed, and that it did not push again."""

# These errors mean that the whole server is unavailable or refuses this client, so no message is at fault.
_SERVER_UNAVAILABLE = re.compile(
    r"(?:^|[\s-])(?:OOM|READONLY|LOADING|MISCONF|NOREPLICAS|MASTERDOWN|CLUSTERDOWN|TRYAGAIN|MOVED|ASK|CROSSSLOT|BUSY"
    r"|NOAUTH|WRONGPASS|DENIED|EVICTING)\b|Script attempted to access"
)

_CODE_OF_CLASS: dict[type[redis.RedisError], str] = {
    redis.OutOfMemoryError: "OOM",
    redis.ReadOnlyError: "READONLY",
    redis.BusyLoadingError: "LOADING",
    redis.MasterDownError: "MASTERDOWN",
    redis.ClusterDownError: "CLUSTERDOWN",
    redis.TryAgainError: "TRYAGAIN",
    redis.MovedError: "MOVED",
    redis.AskError: "ASK",
    redis.ClusterCrossSlotError: "CROSSSLOT",
    redis.AuthenticationError: "NOAUTH",
    redis.NoPermissionError: "NOPERM",
}

_DENIED = re.compile(
    r"\bNOPERM\b|user executing the script can't|ACL failure in script|no permissions to|unknown (?:redis )?command",
    re.IGNORECASE,
)
_MOVED = re.compile(r"^MOVED \d+ (.*):(\d+)$")
_CLIENT_REFUSED = re.compile(
    r"^(?:NOAUTH|WRONGPASS|DENIED)\b|^NOPERM\b(?!.*\bkeys?\b)|^CLUSTERDOWN The cluster|unknown (?:redis )?command",
    re.IGNORECASE,
)
_DEMOTED = re.compile(r"^UNBLOCKED\b|WAIT cannot be used with")
_BAD_SCORE = "not a valid float"
_UNDECLARED = "script tried accessing undeclared key"
_TOO_LARGE = re.compile(r"too large to be stored|exceeds maximum allowed size", re.IGNORECASE)
_REMEDIES = {
    # The relay's own scripts report the first three.
    "EVICTING with": "use noeviction or a volatile-* policy, or give the sink allow_loss = true",
    "FULL maxlen": "let the group catch up, destroy it, raise maxlen, or give the sink allow_loss = true",
    "PAUSED and": "resume the queue",
    _UNDECLARED: "start Dragonfly with --default_lua_flags=allow-undeclared-keys",
    "cluster support disabled": 'remove "+cluster" from the url',
    "DB index is out of range": "correct the database number at the end of the url",
}


def describe(error: BaseException | str) -> str:
    """Return an error's text on one line of at most 300 characters, starting with its Redis error code."""
    text = str(error)
    code = _CODE_OF_CLASS.get(type(error)) if isinstance(error, redis.RedisError) else None
    if code and not text.startswith(code):
        text = f"{code} {text}"
    hint = next((f"; {remedy}" for symptom, remedy in _REMEDIES.items() if symptom in text), "")
    return " ".join(text.split())[: 300 - len(hint)] + hint


def refused(error: redis.RedisError) -> bool:
    """Return True if the server refused the command before executing it; False if it may have been executed."""
    text = str(error)
    if "user_script" in text:  # The script started, so it may have written.
        return False
    if type(error) in _CODE_OF_CLASS or text.startswith("Protocol error"):
        return True
    return isinstance(error, redis.ResponseError) and bool(_SERVER_UNAVAILABLE.search(text) or _DENIED.search(text))


def client_refused(reason: str) -> bool:
    """Return whether the error text `reason` (from `describe`) would come from every node of a cluster: a failed login,
    a denied or unknown command, or a cluster that is down."""
    return bool(_CLIENT_REFUSED.search(reason))


def is_wait_denied(reason: str) -> bool:
    """Return whether an error of `WAIT` (from `describe`) says that the command is unavailable to this client.

    Proxies and managed services each have their own text for that. So any error counts, except those of a server that
    is in trouble or has become a replica.
    """
    return not (_SERVER_UNAVAILABLE.search(reason) or _DEMOTED.search(reason))


def moved_to(reason: str) -> tuple[str, int] | None:
    """Return the host and port of a MOVED error, or None for another error. An empty host means the same host."""
    match = _MOVED.search(reason)
    return (match[1], int(match[2])) if match else None


def outcome_of(error: str, key: str) -> Outcome:
    """Return the outcome of a message whose push to the Redis key `key` failed with `error`: `Reject` if the message is
    too large, `Retry` if its scheduled time is not a number, and otherwise `Defer`.

    Nothing else in a message can make a push fail, so an unknown error, such as a provider's quota, costs no attempt.
    """
    if error == BEHIND:
        return AFTER_FAILURE
    reason = f"{key}: {describe(error)}"
    if _SERVER_UNAVAILABLE.search(error) or _UNDECLARED in error:
        return Defer(reason)
    if _TOO_LARGE.search(error):
        return Reject(reason)
    return Retry(reason) if _BAD_SCORE in error else Defer(reason, key)
