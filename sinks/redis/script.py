"""Calls `fence.lua`: builds its arguments, and interprets its reply."""

from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from sinks.base import Batch, ClaimRevoked, SinkConfig, SinkUnavailable
from sinks.redis.connection import Argument, bulks, pairs
from sinks.redis.errors import describe
from sinks.redis.guard import Call, GuardedScript
from sinks.redis.plan import Part
from sinks.redis.url import RedisOptions

SCRIPT: Final = b"".join(Path(__file__).with_name(name).read_bytes() for name in ("trim.lua", "fence.lua"))

MARK_TTL_S: Final = 7 * 24 * 3600
"""Seconds after which a fence record expires if no worker deletes it. It must outlast any stall of a worker."""


def mark_key(token: UUID, tag: str | None = None) -> str:
    """Return the Redis key of a claim's fence record. In a cluster, the hash tag `tag` puts it into the right slot."""
    return f"outbox-relay:mark:{token.hex}" if tag is None else f"outbox-relay:mark:{{{tag}}}:{token.hex}"


class FenceScript:
    """One sender's `fence.lua`."""

    def __init__(self, config: SinkConfig[RedisOptions]) -> None:
        self._script = GuardedScript(SCRIPT, config)

    def run(
        self, call: Call, batch: Batch, part: Part, settled: Sequence[UUID], replicas: int, tag: str | None = None
    ) -> dict[int, str]:
        """Push `part` of a batch through `call`, and return statuses by `Message.id`.

        A status is an error, `BEFORE` if an earlier claim pushed the message, or `AT` followed by a stream entry's id.
        Messages without a status were pushed.

        Args:
            settled: tokens of settled claims, whose fence records the script deletes.
            replicas: as for `GuardedScript.run`.
            tag: the slot's hash tag in a cluster, or None if the part is the whole batch.

        Raises:
            SinkUnavailable: no message of the part is known to be delivered.
            ClaimRevoked: a later claim holds these messages.
        """
        pack = partial(_pack_request, _arguments(batch, part, settled, tag), part)
        return self._script.run(call, pack, replicas, partial(_read_statuses, batch))


def _read_statuses(batch: Batch, reply: Any) -> dict[int, str]:
    match reply:
        case [b"revoked"]:
            raise ClaimRevoked(f"claim {batch.token} is revoked: a later claim holds its messages")
        case [b"refused", error]:
            raise SinkUnavailable(describe(error.decode(errors="replace")), unknown=False)
        case [b"done", *statuses]:
            return {int(message_id): error.decode(errors="replace") for message_id, error in pairs(statuses).items()}
        case _:
            raise SinkUnavailable("unexpected answer from the script", unknown=True)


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


def _pack_request(arguments: list[Argument], part: Part, *command: Argument) -> bytes:
    count = b"*%d\r\n" % (len(command) + len(arguments) + part.arguments)
    return b"".join([count, bulks(command), bulks(arguments), *part.packed])
