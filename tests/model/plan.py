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
CONSUMERS = frozenset(
    {"stream_consumer", "stream_consumer_skip", "stream_consumer_block", "kafka_consumer", "sqs_consumer"}
)
"""The local sinks that get their messages through a broker."""
LOCAL_SINKS = CONSUMERS | {"local_threads", "local_processes", "local_skip", "local_block"}
PARTS: Mapping[str, frozenset[str]] = {
    "duplicates": frozenset(),
    "shared keys": frozenset({"stream_strict"}),
    "pooler": frozenset(),
    "waiting": frozenset(),
    "window": frozenset({"jobs", "jobs_keys"}),
    "history": frozenset({"stream", "stream_keys", "stream_strict", "jobs", "jobs_keys"}),
    "turns": frozenset(),
    "refusals": LOCAL_SINKS | {"hooks", "hooks_keys"},
    "stops": LOCAL_SINKS,
    "schedules": frozenset(),
    "moves": CONSUMERS,
    "source tables": frozenset(),
}
"""What a world may have besides: messages with a dedupe_key; keys that all writers write; a pooler in transaction mode
before the database of some relays; messages that are changed while they wait;
a window before slow consumers; a history, and replays of it; priorities and tenants; messages that a
broker refuses as in an outage; jobs that snooze, time out and hang; schedules; routes that move a consumer's keys
between its broker and its table; a table with the capture trigger, and an adopted one.
Each with the sinks of which it needs one; none: it fits any."""
IN_ONE_SINK = frozenset({"duplicates", "waiting", "turns"})
"""The parts whose promises hold only while a kind stays with one sink."""
MOST_DEFAULTS = 3
MOST_SINKS = 4
RELAYS = (2, 4)
LEASES_S = (2, 3, 4)
WAYS = {"direct": 2, "pooler": 1, "pooler, listens apart": 1}
"""How a relay may reach its database where there is a pooler, and how often it does."""
PAUSE_S = (0.2, 2.5)
"""Between two steps."""
ZONES = ("UTC", "Europe/Berlin", "Asia/Kathmandu")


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
class Schedule:
    """One section of `[schedules]`."""

    every_s: int
    keys: Mapping[str, Any]
    """Its keys besides `cron`."""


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
    jobs: Mapping[str, Mapping[str, Any]]
    """Keys of each local sink, in all relays. They override those of `relays`."""
    schedules: Mapping[str, Schedule]
    is_restricted: bool = False
    """Whether the relays have only the privileges of relay_worker."""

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
            *(f"  sink {name}: {dict(keys)}" for name, keys in self.jobs.items()),
            *(f"  schedule {name}: {schedule}" for name, schedule in self.schedules.items()),
            *(f"  {step}" for step in self.steps),
        ]
        return "\n".join(lines)


def make_plan(
    seed: int,
    seconds: float,
    sinks: Sequence[str],
    steps: Mapping[str, frozenset[str]],
    parts: Sequence[str],
    *,
    has_all_parts: bool = False,
) -> Plan:
    """Decide.

    Args:
        sinks: those to choose from.
        steps: those to choose from, each with the sinks or parts of which it needs one; none: it fits any.
        parts: those to choose from, unless the world `has_all_parts` that fit its sinks.
    """
    chance = random.Random(seed)
    chosen = sorted(chance.sample(list(sinks), min(len(sinks), chance.randint(2, MOST_SINKS))))
    names = sorted(chance.sample(list(DEFAULTS), chance.randint(0, MOST_DEFAULTS)))
    fitting = {name: PARTS[name] for name in parts}
    there = frozenset(name for name in _fitting(fitting, {*chosen}) if chance.random() < 0.5 or has_all_parts)
    if {"history", "waiting"} <= there:
        # What is promised of a replay counts on every message arriving.
        there -= {chance.choice(("history", "waiting"))}
    if "moves" in there and there & IN_ONE_SINK:
        there -= chance.choice((IN_ONE_SINK, {"moves"}))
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
        jobs={name: _job_settings(name, there, chance) for name in chosen if name in LOCAL_SINKS},
        schedules=_schedules(chosen, there, chance) if "schedules" in there else {},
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


def _job_settings(sink: str, parts: frozenset[str], chance: random.Random) -> dict[str, Any]:
    named = {"local_threads": "thread", "local_processes": "process"}
    executor = named.get(sink) or chance.choice(("thread", "thread", "process"))
    keys: dict[str, Any] = {
        "executor": executor,
        # Each slot of a child process is a new interpreter, at every start of a relay.
        "concurrency": chance.choice((1, 2) if executor == "process" else (1, 2, 4)),
        "batch_bytes": chance.choice(("4MiB", "2KiB")),
        "timeout": "20s",
    }
    if chance.random() < 0.3:
        keys["batch_messages"] = keys["concurrency"]
    if executor == "process" and chance.random() < 0.3:
        keys["jobs_per_process"] = 50
    if "stops" in parts:
        keys |= {"timeout": chance.choice(("700ms", "1500ms")), "cleanup_timeout": chance.choice(("200ms", "1s"))}
    return keys


def _schedules(sinks: Sequence[str], parts: frozenset[str], chance: random.Random) -> dict[str, Schedule]:
    found = {}
    for number in range(chance.randint(1, 3)):
        key = chance.choice(("", f"tick-{number}"))
        keys = {
            "kind": chance.choice(("all", f"to.{chance.choice(sinks)}")),
            "timezone": chance.choice(ZONES),
            "payload": ["tick", key, number],
            **({"key": key} if key else {}),
            **({"dedupe_key": f"tick-{number}"} if "duplicates" in parts and chance.random() < 0.5 else {}),
        }
        found[f"schedule-{number}"] = Schedule(chance.choice((1, 2, 3)), keys)
    return found


def _steps(seconds: float, names: Sequence[str], chance: random.Random) -> list[Step]:
    found: list[Step] = []
    at = chance.uniform(*PAUSE_S)
    while names and at < seconds:
        found.append(Step(round(at, 1), chance.choice(names), chance.randrange(2**32)))
        at += chance.uniform(*PAUSE_S)
    return found
