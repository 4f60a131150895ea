"""Everything that a plan may do to its world, by name."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from tests.model import replays, stops, turns
from tests.model.plan import CONSUMERS, LOCAL_SINKS
from tests.model.sinks import SINKS
from tests.model.steps import commands, faults, servers
from tests.model.world import World


@dataclass(frozen=True)
class Step:
    """One of them."""

    do: Callable[[World, random.Random], None]
    needs: frozenset[str] = field(default_factory=frozenset)
    """Sinks or parts of which it needs one; none: it fits any world."""


def _sinks(*beginnings: str) -> frozenset[str]:
    return frozenset(name for name in SINKS if name.startswith(beginnings))


REDIS = _sinks("stream", "jobs")
SLOTS = _sinks("slots")
SENTINEL = _sinks("sentinel")
KAFKA = _sinks("kafka")
SQS = _sinks("sqs")
POOLER = frozenset({"pooler"})
WAITING = frozenset({"waiting"})
UNORDERED = {"stream", "jobs", "hooks", "local_threads", "local_processes", "slots", "sqs", "stream_consumer"}
ORDERED = frozenset(SINKS) - UNORDERED

STEPS: Mapping[str, Step] = {
    "kill": Step(faults.kill),
    "terminate": Step(faults.terminate),
    "freeze": Step(faults.freeze),
    "end sessions": Step(faults.end_sessions),
    "disturb database": Step(faults.disturb_database),
    "disturb redis": Step(faults.disturb_redis, REDIS),
    "disturb pooler": Step(faults.disturb_pooler, POOLER),
    "disturb sqs": Step(faults.disturb_sqs, SQS),
    "hold requests": Step(faults.hold_requests, REDIS),
    "hold sqs": Step(faults.hold_sqs, SQS),
    "fail jobs": Step(faults.fail_jobs, LOCAL_SINKS | _sinks("hooks")),
    "hang jobs": Step(stops.hang, frozenset({"stops"})),
    "crash postgres": Step(servers.crash_postgres),
    "kill pooler": Step(servers.kill_pooler, POOLER),
    "freeze pooler": Step(servers.freeze_pooler, POOLER),
    "kill redis": Step(servers.kill_redis, REDIS),
    "freeze redis": Step(servers.freeze_redis, REDIS),
    "kill clients": Step(servers.kill_clients, REDIS),
    "pause writes": Step(servers.pause_writes, REDIS),
    "spoil key": Step(servers.spoil_key, REDIS),
    "roll cluster": Step(servers.roll_cluster, SLOTS),
    "freeze node": Step(servers.freeze_node, SLOTS),
    "fail over": Step(servers.fail_over, SENTINEL),
    "part primary": Step(servers.part_primary, SENTINEL),
    "kill broker": Step(servers.kill_broker, KAFKA),
    "freeze broker": Step(servers.freeze_broker, KAFKA),
    "requeue": Step(commands.requeue, LOCAL_SINKS),
    "discard": Step(commands.discard, LOCAL_SINKS),
    "release": Step(commands.release, ORDERED),
    "pause": Step(commands.pause),
    "hold": Step(commands.hold, WAITING),
    "change messages": Step(commands.change_messages, WAITING),
    "reshard": Step(commands.reshard, ORDERED),
    "apply": Step(commands.apply),
    "rewrite": Step(commands.rewrite),
    "vacuum": Step(commands.vacuum),
    "hold snapshot": Step(commands.hold_snapshot),
    "replay": Step(replays.replay, frozenset({"history"})),
    "flood": Step(turns.flood, frozenset({"turns"})),
    "reload": Step(commands.reload, CONSUMERS),
    "move keys": Step(commands.move_keys, frozenset({"moves"})),
    "look": Step(commands.look),
}
