"""The fence in a Redis Cluster: one call of `fence.lua` for each slot, with its own fence record (mark) in that slot.

Each call is independent: its messages are delivered once, whatever becomes of the others. For the whole batch:

- if every call was answered, all messages have their outcomes;
- if calls were refused, their messages are deferred, and the others have their outcomes;
- if the outcome of one call is unknown, the outcome of the batch is unknown. When the batch is sent again under the
  same token, calls that were answered give the same answer and push nothing. A later claim reads the mark of each slot.

The whole sink is unavailable only if all of its nodes or slots are.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final
from uuid import UUID

import redis

from sinks.base import BadOption, Batch, Defer, Message, Outcome, SinkConfig, SinkUnavailable
from sinks.redis.cluster import Cluster, Tags, maps_to_one_slot, slot_of
from sinks.redis.connection import RedisConnection, request
from sinks.redis.errors import client_refused
from sinks.redis.plan import Part, Plan
from sinks.redis.script import FenceScript, mark_key
from sinks.redis.server import LARGEST_ARGUMENT, read_largest_argument
from sinks.redis.url import Address, Location, RedisOptions

TAGS: Final = Tags()
NO_ANSWER: Final = (redis.ConnectionError, redis.TimeoutError)


class ClusterServers:
    """The servers of a Redis Cluster, with the same methods for connecting and reading as `ServerFence`."""

    def __init__(self, location: Location, config: SinkConfig[RedisOptions]) -> None:
        self._cluster = Cluster(location, config)
        self._config = config
        self.largest_argument = LARGEST_ARGUMENT

    def open(self) -> None:
        self.largest_argument = read_largest_argument(self._cluster.read_layout())

    def close(self) -> None:
        self._cluster.drop()

    def primaries(self, key: str | None) -> list[RedisConnection]:
        return self._cluster.primaries(None if key is None else slot_of(key))

    def read(self, key: str, packed: bytes) -> Any:
        return self._cluster.call(slot_of(key), packed)[0]

    def _replicas(self, slot: int) -> int:
        """Return the number of replicas that must confirm a push to a slot."""
        fixed_replicas = self._config.options.fixed_replicas
        return self._cluster.replicas(slot) if fixed_replicas is None else fixed_replicas


class SlotFence(ClusterServers):
    """Pushes a batch to a Redis Cluster, with one call of `fence.lua` for each slot.

    `key_of` returns a message's stream. Raises `BadOption` if the sink is ordered, but one key's streams can be in
    several slots.
    """

    def __init__(self, location: Location, config: SinkConfig[RedisOptions], key_of: Callable[[Message], str]) -> None:
        if config.ordered and not maps_to_one_slot(key_of, per_key=True):
            raise BadOption(
                "stream",
                'on a cluster with order = "key" a stream whose slot depends on nothing but the key, such as '
                '"orders", "orders:{key}" or "{{orders}}:{kind}"',
            )
        self._only_one_slot = maps_to_one_slot(key_of, per_key=False)
        super().__init__(location, config)
        self._script = FenceScript(config)
        self._token: UUID | None = None
        self._replies: dict[int, dict[int, str]] = {}
        """The script's replies for the current claim, by slot.

        If the batch is sent again, these slots are skipped: a refusal of the second call would release their messages
        as unsent, and they would be delivered twice.
        """
        self._slots_in_doubt: set[int] = set()
        """The slots for which a call of the current claim has an unknown result."""
        self._unresponsive_nodes: set[Address | None] = set()
        """The nodes that did not answer during the last push. None stands for slots that no node serves."""
        self._slots_by_token: dict[UUID, list[int]] = {}
        """The slots that hold marks, by token, so that the marks can be deleted once the token is settled."""

    def push(self, batch: Batch, plan: Plan) -> dict[int, Outcome]:
        parts = plan.parts(slot_of)
        if batch.token != self._token:
            self._token = batch.token
            self._slots_in_doubt.clear()
            self._replies.clear()
        outcomes = dict(plan.refused)
        refusals: dict[int, SinkUnavailable] = {}
        for slot, result in self._push_parts(batch, parts).items():
            if isinstance(result, SinkUnavailable):
                refusals[slot] = result
            else:
                outcomes |= plan.outcomes(result)
        self._raise_for_whole_batch(refusals, len(parts))
        for slot, refusal in refusals.items():
            for message_id in (*parts[slot].ids, *parts[slot].refused):
                outcomes[message_id] = Defer(refusal.reason, plan.destination(message_id))
        self._slots_by_token = {batch.token: list(parts)}
        return outcomes

    def _push_parts(self, batch: Batch, parts: Mapping[int, Part]) -> dict[int, dict[int, str] | SinkUnavailable]:
        """Push each part. Return, by slot, the result of `FenceScript.run` or the error that prevented one."""
        # Another node may have taken over the slots of an unresponsive node.
        self._cluster.refresh(force=bool(self._unresponsive_nodes))
        results: dict[int, dict[int, str] | SinkUnavailable] = {}
        settled_tokens: dict[int, list[UUID]] = {}
        for token in batch.settled:
            for slot in self._slots_by_token.get(token, ()):
                settled_tokens.setdefault(slot, []).append(token)
        node_errors: dict[Address | None, SinkUnavailable] = {}
        deadline = time.monotonic() + self._config.send_timeout
        # Call unresponsive nodes last, so that they do not use up the time of healthy nodes.
        for slot in sorted(parts, key=lambda slot: self._cluster.owner(slot) in self._unresponsive_nodes):
            node = self._cluster.owner(slot)
            if slot in self._replies:
                results[slot] = self._replies[slot]
            elif node in node_errors:
                results[slot] = SinkUnavailable(node_errors[node].reason, unknown=False)
            elif time.monotonic() > deadline or batch.lost():
                results[slot] = SinkUnavailable("not sent: no time was left", unknown=False)
            else:
                result = results[slot] = self._push_part(batch, slot, parts[slot], settled_tokens.pop(slot, ()))
                if isinstance(result, SinkUnavailable) and (node is None or isinstance(result.__cause__, NO_ANSWER)):
                    node_errors[node] = result
        self._unresponsive_nodes = set(node_errors)
        if not node_errors:
            self._delete_marks(settled_tokens)
        return results

    def _push_part(
        self, batch: Batch, slot: int, part: Part, settled_tokens: Sequence[UUID]
    ) -> dict[int, str] | SinkUnavailable:
        call = partial(self._cluster.call, slot)
        try:
            result = self._script.run(call, batch, part, settled_tokens, self._replicas(slot), TAGS[slot])
        except SinkUnavailable as error:
            self._cluster.drop(slot)
            if error.unknown:
                self._slots_in_doubt.add(slot)
            return error
        self._slots_in_doubt.discard(slot)
        self._replies[slot] = result
        return result

    def _raise_for_whole_batch(self, refusals: Mapping[int, SinkUnavailable], part_count: int) -> None:
        """Raise `SinkUnavailable` if any call has an unknown result, or if all were refused for a reason that affects
        the whole sink."""
        ambiguous_failures = [refusal for slot, refusal in refusals.items() if slot in self._slots_in_doubt]
        if ambiguous_failures:
            raise SinkUnavailable(ambiguous_failures[0].reason, unknown=True) from ambiguous_failures[0]
        if len(refusals) < part_count or not refusals:
            return
        first_refusal = next(iter(refusals.values()))
        all_nodes_refused = {self._cluster.owner(slot) for slot in refusals} >= self._cluster.nodes
        if self._only_one_slot or all_nodes_refused or client_refused(first_refusal.reason):
            raise SinkUnavailable(first_refusal.reason, unknown=False) from first_refusal

    def _delete_marks(self, settled_tokens: Mapping[int, Sequence[UUID]]) -> None:
        """Delete the fence records of settled claims, whose tokens are given by slot. Failures are ignored."""
        for slot, tokens in settled_tokens.items():
            with suppress(SinkUnavailable):  # The marks expire anyway.
                self._cluster.call(slot, *[request("DEL", mark_key(token, TAGS[slot])) for token in tokens])
