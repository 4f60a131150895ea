"""Calls `fence.lua`: builds its arguments, and interprets its reply."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from redis.exceptions import NoScriptError

from sinks.base import Batch, ClaimRevoked, SinkUnavailable
from sinks.redis.connection import Argument, bulks, pairs, request
from sinks.redis.errors import describe
from sinks.redis.plan import Part

SCRIPT: Final = Path(__file__).with_name("fence.lua").read_bytes()
SHA: Final = hashlib.sha1(SCRIPT, usedforsecurity=False).hexdigest()

MARK_TTL_S: Final = 7 * 24 * 3600
"""Seconds after which a fence record expires if no worker deletes it. It must outlast any stall of a worker."""

Call = Callable[..., list[Any]]
"""Sends requests and gives their answers, as `RedisConnection.call` does."""


def mark_key(token: UUID, tag: str | None = None) -> str:
    """Return the Redis key of a claim's fence record. In a cluster, the hash tag `tag` puts it into the right slot."""
    return f"outbox-relay:mark:{token.hex}" if tag is None else f"outbox-relay:mark:{{{tag}}}:{token.hex}"


def run_script(
    call: Call, batch: Batch, part: Part, settled: Sequence[UUID], replicas: int, timeout: float, tag: str | None = None
) -> dict[int, str]:
    """Push `part` of a batch by running `fence.lua` through `call`, and return statuses by `Message.id`.

    A status is an error, `BEFORE` if an earlier claim pushed the message, or `AT` followed by a stream entry's id.
    Messages without a status were pushed.

    Args:
        settled: tokens of settled claims, whose fence records the script deletes.
        replicas: the number of replicas that must confirm the push.
        timeout: the send time-out in seconds; half of it is the wait for replicas.
        tag: the slot's hash tag in a cluster, or None if the part is the whole batch.

    Raises:
        SinkUnavailable: no message of the part is known to be delivered.
        ClaimRevoked: a later claim holds these messages.
    """
    arguments = _arguments(batch, part, settled, tag)
    wait = [request("WAIT", replicas, int(timeout * 500))] if replicas else []
    try:
        reply, *wait_replies = call(_pack_request(["EVALSHA", SHA, *arguments], part), *wait)
    except NoScriptError:
        # The script has not run, so it is safe to send it in full. EVAL also caches it for the next call.
        reply, *wait_replies = call(_pack_request(["EVAL", SCRIPT, *arguments], part), *wait)
    match reply:
        case [b"revoked"]:
            raise ClaimRevoked(f"claim {batch.token} is revoked: a later claim holds its messages")
        case [b"refused", error]:
            raise SinkUnavailable(describe(error.decode(errors="replace")), unknown=False)
        case [b"done", *statuses]:
            if replicas:
                check_replicas(replicas, wait_replies[0])
            return {int(message_id): error.decode(errors="replace") for message_id, error in pairs(statuses).items()}
        case _:
            raise SinkUnavailable("unexpected answer from the script", unknown=True)


def check_replicas(replicas: int, wait_reply: Any) -> None:
    """Raise `SinkUnavailable` unless the reply to `WAIT` confirms at least `replicas` replicas."""
    if isinstance(wait_reply, Exception):
        raise SinkUnavailable(describe(wait_reply), unknown=True)
    if wait_reply < replicas:
        # The primary has the batch. A repeated call pushes nothing, and waits for the replicas again.
        raise SinkUnavailable(f"{wait_reply} of {replicas} replicas confirmed in time", unknown=True)


def _arguments(batch: Batch, part: Part, settled: Sequence[UUID], tag: str | None) -> list[Argument]:
    """Return the script's keys and arguments, up to the commands. `fence.lua` describes them."""
    part_ids = {*part.ids, *part.refused}
    ids_by_prior_token: dict[UUID, list[int]] = {}
    for message in batch.messages:
        if message.prior_tokens and message.id in part_ids:
            for token in message.prior_tokens:
                ids_by_prior_token.setdefault(token, []).append(message.id)
    keys = [mark_key(token, tag) for token in (batch.token, *ids_by_prior_token, *settled)]
    if tag is not None:
        keys += part.keys
    prior_id_lists = [_join_numbers(ids) for ids in ids_by_prior_token.values()]
    lists = [_join_numbers(part.ids), _join_numbers(part.refused), _join_numbers(part.key_numbers)]
    numbers = [MARK_TTL_S, len(ids_by_prior_token), len(settled)]
    whole_claim = tag is None and not batch.withheld
    return [len(keys), *keys, *numbers, *lists, "" if whole_claim else "part", part.ledger, *prior_id_lists]


def _join_numbers(numbers: Iterable[int]) -> str:
    return ",".join(map(str, numbers))


def _pack_request(arguments: list[Argument], part: Part) -> bytes:
    count = b"*%d\r\n" % (len(arguments) + part.arguments)
    return b"".join([count, bulks(arguments), *part.packed])
