"""The fence in a Redis Cluster: one call of `fence.lua` for each slot, with its own fence record (mark) in that slot.

Each call is independent: its messages are delivered once, whatever becomes of the others. For the whole batch:

- if every call was answered, all messages have their outcomes;
- if calls were refused, their messages are deferred, and the others have their outcomes;
- if the outcome of one call is unknown, the outcome of the batch is unknown. When the batch is sent again under the
  same token, calls that were answered give the same answer and push nothing. A later claim reads the mark of each slot.

The whole sink is unavailable only if all of its nodes or slots are.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final
from uuid import UUID

import redis

from sinks.base import BadOption, Batch, Defer, Message, Outcome, SinkConfig, SinkUnavailable
from sinks.redis.cluster import Cluster, Tags, one_slot, slot_of
from sinks.redis.connection import RedisConnection, request
from sinks.redis.errors import client_refused
from sinks.redis.plan import Part, Plan
from sinks.redis.script import mark_key, run_script
from sinks.redis.server import LARGEST_ARGUMENT, check_server
from sinks.redis.url import Address, Location, RedisOptions

TAGS: Final = Tags()
NO_ANSWER: Final = (redis.ConnectionError, redis.TimeoutError)


class ClusterServers:
    """The servers of a Redis Cluster, with the methods of `ServerFence` that push nothing."""

    def __init__(self, place: Location, config: SinkConfig[RedisOptions]) -> None:
        self._cluster = Cluster(place, config)
        self._config = config
        self.largest_argument = LARGEST_ARGUMENT

    def open(self) -> None:
        self.largest_argument = check_server(self._cluster.learn())

    def close(self) -> None:
        self._cluster.drop()

    def primaries(self, key: str | None) -> list[RedisConnection]:
        return self._cluster.primaries(None if key is None else slot_of(key))

    def read(self, key: str, packed: bytes) -> Any:
        return self._cluster.call(slot_of(key), packed)[0]


class SlotFence(ClusterServers):
    """Pushes a batch to a Redis Cluster, with one call of `fence.lua` for each slot.

    `name` returns a message's stream. Raises `BadOption` if the sink is ordered, but one key's streams can be in
    several slots.
    """

    def __init__(self, place: Location, config: SinkConfig[RedisOptions], name: Callable[[Message], str]) -> None:
        if config.ordered and not one_slot(name, of_key=True):
            raise BadOption(
                "stream",
                'on a cluster with order = "key" a stream whose slot depends on nothing but the key, such as '
                '"orders", "orders:{key}" or "{{orders}}:{kind}"',
            )
        self._only_one_slot = one_slot(name, of_key=False)
        super().__init__(place, config)
        self._token: UUID | None = None
        self._answers: dict[int, dict[int, str]] = {}
        """The script's replies for the current claim, by slot.

        If the batch is sent again, these slots are skipped: a refusal of the second call would release their messages
        as unsent, and they would be delivered twice.
        """
        self._in_doubt: set[int] = set()
        """The slots for which a call of the current claim has an unknown result."""
        self._silent: set[Address | None] = set()
        """The nodes that did not answer during the last push. None stands for slots that no node serves."""
        self._slots: dict[UUID, list[int]] = {}
        """The slots that hold marks, by token, so that the marks can be deleted once the token is settled."""

    def push(self, batch: Batch, plan: Plan) -> dict[int, Outcome]:
        parts = plan.parts(slot_of)
        if batch.token != self._token:
            self._token = batch.token
            self._in_doubt.clear()
            self._answers.clear()
        outcomes = dict(plan.refused)
        refusals: dict[int, SinkUnavailable] = {}
        for slot, answer in self._push_parts(batch, parts).items():
            if isinstance(answer, SinkUnavailable):
                refusals[slot] = answer
            else:
                outcomes |= plan.outcomes(answer)
        self._raise_for_whole_batch(refusals, len(parts))
        for slot, refusal in refusals.items():
            for message_id in (*parts[slot].ids, *parts[slot].refused):
                outcomes[message_id] = Defer(refusal.reason, plan.destination(message_id))
        self._slots = {batch.token: list(parts)}
        return outcomes

    def _push_parts(self, batch: Batch, parts: Mapping[int, Part]) -> dict[int, dict[int, str] | SinkUnavailable]:
        """Push each part. Return, by slot, the result of `run_script` or the error that prevented one."""
        self._cluster.refresh(at_once=bool(self._silent))  # another node may serve their slots by now
        answers: dict[int, dict[int, str] | SinkUnavailable] = {}
        settled: dict[int, list[UUID]] = {}
        for token in batch.settled:
            for slot in self._slots.get(token, ()):
                settled.setdefault(slot, []).append(token)
        silent: dict[Address | None, SinkUnavailable] = {}
        deadline = time.monotonic() + self._config.send_timeout
        # Nodes that do not answer come last: they must not use up the time of the others.
        for slot in sorted(parts, key=lambda slot: self._cluster.owner(slot) in self._silent):
            node = self._cluster.owner(slot)
            if slot in self._answers:
                answers[slot] = self._answers[slot]
            elif node in silent:
                answers[slot] = SinkUnavailable(silent[node].reason, unknown=False)
            elif time.monotonic() > deadline or batch.lost():
                answers[slot] = SinkUnavailable("not sent: no time was left", unknown=False)
            else:
                answer = answers[slot] = self._push_part(batch, slot, parts[slot], settled.pop(slot, ()))
                if isinstance(answer, SinkUnavailable) and (node is None or isinstance(answer.__cause__, NO_ANSWER)):
                    silent[node] = answer
        self._silent = set(silent)
        if not silent:
            self._delete_marks(settled)
        return answers

    def _push_part(
        self, batch: Batch, slot: int, part: Part, settled: Sequence[UUID]
    ) -> dict[int, str] | SinkUnavailable:
        wanted = self._config.options.wait_replicas
        replicas = self._cluster.replicas(slot) if wanted is None else wanted
        call = partial(self._cluster.call, slot)
        try:
            answer = run_script(call, batch, part, settled, replicas, self._config.send_timeout, TAGS[slot])
        except SinkUnavailable as error:
            self._cluster.drop(slot)
            if error.unknown:
                self._in_doubt.add(slot)
            return error
        self._in_doubt.discard(slot)
        self._answers[slot] = answer
        return answer

    def _raise_for_whole_batch(self, refusals: Mapping[int, SinkUnavailable], parts: int) -> None:
        """Raise `SinkUnavailable` if any call has an unknown result, or if all were refused for a reason that affects
        the whole sink."""
        in_doubt = [refusal for slot, refusal in refusals.items() if slot in self._in_doubt]
        if in_doubt:
            raise SinkUnavailable(in_doubt[0].reason, unknown=True) from in_doubt[0]
        if len(refusals) < parts or not refusals:
            return
        first = next(iter(refusals.values()))
        everywhere = {self._cluster.owner(slot) for slot in refusals} >= self._cluster.nodes
        if self._only_one_slot or everywhere or client_refused(first.reason):
            raise SinkUnavailable(first.reason, unknown=False) from first

    def _delete_marks(self, settled: Mapping[int, Sequence[UUID]]) -> None:
        """Delete the fence records of settled claims, whose tokens are given by slot. Failures are ignored."""
        for slot, tokens in settled.items():
            with suppress(SinkUnavailable):  # marks expire anyway
                self._cluster.call(slot, *[request("DEL", mark_key(token, TAGS[slot])) for token in tokens])
