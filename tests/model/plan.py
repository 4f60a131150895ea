"""What a seed decides. Nothing here looks at a clock or a server: the same seed and options give the same plan."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

DEFAULTS: Mapping[str, str] = {
    "default_transaction_isolation": "serializable",
    "synchronous_commit": "off",
    "timezone": "Pacific/Chatham",
    "search_path": "",
    "datestyle": "German",
    "intervalstyle": "sql_standard",
    "bytea_output": "escape",
    "extra_float_digits": "-15",
    "enable_indexscan": "off",
    "default_transaction_deferrable": "on",
    "row_security": "off",
    "plan_cache_mode": "force_generic_plan",
}
"""What somebody may have set for the whole database."""
PARTS: Mapping[str, frozenset[str]] = {
    "duplicates": frozenset(),
    "shared keys": frozenset({"stream_strict"}),
    "pooler": frozenset(),
    "waiting": frozenset(),
    "window": frozenset({"jobs", "jobs_keys"}),
    "history": frozenset({"stream", "stream_keys", "stream_strict", "jobs", "jobs_keys"}),
    "turns": frozenset(),
    "refusals": frozenset({"hooks", "hooks_keys", "local_threads", "local_processes", "local_skip", "local_block"}),
}
"""What a world may have besides: messages with a dedupe_key; keys that all writers write; a pooler in transaction mode
before the database of some relays; messages that are changed while they wait;
a window before slow consumers; a history, and replays of it; priorities and tenants; messages that a
broker refuses as in an outage. Each with the sinks of which it needs one; none: it fits any."""
MOST_DEFAULTS = 3
MOST_SINKS = 4
RELAYS = (2, 4)
LEASES_S = (2, 3, 4)
WAYS = {"direct": 2, "pooler": 1, "pooler, listens apart": 1}
"""How a relay may reach its database where there is a pooler, and how often it does."""
PAUSE_S = (0.2, 2.5)
"""Between two steps."""


@dataclass(frozen=True)
class Step:
    """One thing that is done to the world."""

    at: float
    """Seconds from the start."""
    name: str
    chance: int
    """Seed of the choices that it makes when its time has come."""

    def __str__(self) -> str:
        return f"{self.at:6.1f} s  {self.name}"


@dataclass(frozen=True)
class Plan:
    """One world and its fate."""

    seed: int
    seconds: float
    defaults: Mapping[str, str]
    """Settings of the database."""
    prepares: bool
    """Writers use two-phase commit; else relays are woken by notifications."""
    sinks: Sequence[str]
    parts: frozenset[str]
    """What is there besides (`PARTS`)."""
    relays: Sequence[Mapping[str, Any]]
    """Keys of every sink, as each relay has them."""
    ways: Sequence[str]
    """How each relay reaches its database."""
    writers: int
    """Seed of what is written."""
    steps: Sequence[Step]

    def is_fair(self, sink: str) -> bool:
        """Whether the sink has `fair_by`: every other one in a world with turns."""
        return "turns" in self.parts and (self.sinks.index(sink) + self.seed) % 2 == 0

    def __str__(self) -> str:
        lines = [
            f"seed {self.seed}: sinks {', '.join(self.sinks)}",
            f"  database: {dict(self.defaults)}, {'prepared transactions' if self.prepares else 'notifications'}",
            f"  besides: {', '.join(sorted(self.parts)) or 'nothing'}",
            *(
                f"  relay {number}, {way}: {dict(keys)}"
                for number, (keys, way) in enumerate(zip(self.relays, self.ways, strict=True))
            ),
            *(f"  {step}" for step in self.steps),
        ]
        return "\n".join(lines)


def make_plan(
    seed: int, seconds: float, sinks: Sequence[str], steps: Mapping[str, frozenset[str]], parts: Sequence[str]
) -> Plan:
    """Decide.

    Args:
        sinks: those to choose from.
        steps: those to choose from, each with the sinks or parts of which it needs one; none: it fits any.
        parts: those to choose from.
    """
    chance = random.Random(seed)
    chosen = sorted(chance.sample(list(sinks), min(len(sinks), chance.randint(2, MOST_SINKS))))
    names = sorted(chance.sample(list(DEFAULTS), chance.randint(0, MOST_DEFAULTS)))
    fitting = {name: PARTS[name] for name in parts}
    there = frozenset(name for name in _fitting(fitting, {*chosen}) if chance.random() < 0.5)
    if {"history", "waiting"} <= there:
        # What is promised of a replay counts on every message arriving.
        there -= {chance.choice(("history", "waiting"))}
    relays = [_settings(chance) for _ in range(chance.randint(*RELAYS))]
    if "turns" in there:
        relays = [with_small_batches(keys) for keys in relays]
    ways = chance.choices(list(WAYS), list(WAYS.values()), k=len(relays))
    return Plan(
        seed=seed,
        seconds=seconds,
        defaults={name: DEFAULTS[name] for name in names},
        prepares=chance.random() < 0.6,
        sinks=chosen,
        parts=there,
        relays=relays,
        ways=ways if "pooler" in there else ["direct"] * len(relays),
        writers=chance.randrange(2**32),
        steps=_steps(seconds, _fitting(steps, {*chosen, *there}), chance),
    )


def with_small_batches(keys: Mapping[str, Any]) -> dict[str, Any]:
    """A relay's keys for a world with turns, which show only in a backlog of several batches."""
    return {**keys, "batch_messages": min(keys["batch_messages"], 8)}


def _fitting(needs: Mapping[str, frozenset[str]], have: set[str]) -> list[str]:
    return [name for name, needed in needs.items() if not needed or needed & have]


def _settings(chance: random.Random) -> dict[str, Any]:
    lease = chance.choice(LEASES_S)
    return {
        "batch_messages": chance.choice((1, 3, 20, 100, 1000)),
        "workers": chance.choice((1, 1, 2, 4)),
        "lease": f"{lease}s",
        "send_timeout": f"{chance.choice((lease / 2, lease / 3)):.1f}s",
    }


def _steps(seconds: float, names: Sequence[str], chance: random.Random) -> list[Step]:
    found: list[Step] = []
    at = chance.uniform(*PAUSE_S)
    while names and at < seconds:
        found.append(Step(round(at, 1), chance.choice(names), chance.randrange(2**32)))
        at += chance.uniform(*PAUSE_S)
    return found
