"""Bugs that the checker must find: copies of the product with one of its safeguards taken out.

A patch that does not fit any more is an error: whoever changes such a place changes the patch too.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.harness.patched import patched


@dataclass(frozen=True)
class Plant:
    """One bug, and where it shows soon.

    Args:
        changes: file, what stands there once, what stands there instead.
        finds: invariants, one of which must not hold.
    """

    changes: Sequence[tuple]
    finds: frozenset[str]
    sinks: Sequence[str]
    steps: Sequence[str]
    keys: Mapping[str, Any] = field(default_factory=dict)
    """Of every sink, in all relays."""
    parts: Sequence[str] = ()


# A settle ends its claim, or, in the copy, whichever claim has its messages by now.
END = "delete from relay.claims c where c.token = token\n"
END_ANY = """delete from relay.claims c where c.token = (
  select a.token from relay.claims a
   where a.token = token or (lowest = any(a.ids) and a.sink = (select o.sink from relay.outbox o where o.id = lowest))
   order by a.token = token desc limit 1)
"""

ROUTE, TAKE, SETTLE, CANCEL, DEDUPE = (
    f"sql/functions/{name}.sql" for name in ("route", "take", "settle", "cancel", "dedupe")
)
SCHEDULER = "sinks/runtime/scheduling/scheduler.py"

PLANTS: Mapping[str, Plant] = {
    "settle without token": Plant(
        [(SETTLE, END, END_ANY)],
        frozenset({"lost", "second copies"}),
        ("stream", "jobs"),
        ("freeze", "freeze", "freeze redis"),
        {"lease": "2s", "send_timeout": "1s"},
    ),
    "no second look": Plant(
        [(TAKE, "and c.token <> all (v_known)", "and false")],
        frozenset({"second copies"}),
        ("stream", "jobs"),
        ("look",),
    ),
    "no revoke": Plant(
        [("sinks/redis/fence.lua", "elseif mark ~= 'revoked' then", "elseif false then")],
        frozenset({"second copies"}),
        ("stream", "stream_keys", "jobs"),
        ("hold requests",),
    ),
    "edge too far": Plant(
        [("relay/claims/commit_horizon.py", "return passed_mark if writers else mark", "return mark")],
        frozenset({"out of order", "stranded"}),
        ("stream_keys", "jobs_keys"),
        ("hold snapshot", "look"),
    ),
    "a mover reverses its batch": Plant(
        [("sql/adopt/polling/transfer.sql", "order by given.nth", "order by given.nth desc")],
        frozenset({"out of order"}),
        ("stream_keys", "jobs_keys"),
        ("look",),
        parts=("source tables",),
    ),
    "forgotten answer": Plant(
        [("sinks/redis/fence.lua", "if before then", "if false then")],
        frozenset({"second copies"}),
        ("stream", "stream_keys", "jobs"),
        ("freeze redis",),
        {"lease": "4s", "send_timeout": "1s"},
    ),
    "prior token dropped": Plant(
        [
            (
                "sql/maintenance/maintenance.sql",
                "prior_tokens = relay.add_token(prior_tokens, %(token)s::uuid)",
                "prior_tokens = null",
            )
        ],
        frozenset({"second copies"}),
        ("stream", "stream_keys", "jobs"),
        ("kill", "freeze", "disturb redis"),
    ),
    "strict without a lock": Plant(
        [(ROUTE, "perform pg_catalog.pg_advisory_xact_lock(relay.hash_of(new.key, null));", "")],
        frozenset({"out of order"}),
        ("stream_strict",),
        ("look",),
        parts=("shared keys",),
    ),
    "join without the backlog": Plant(
        [("relay/history/seeding.py", "undelivered=undelivered, ", "")],
        frozenset({"lost"}),
        ("stream_keys", "jobs_keys"),
        ("replay",),
        parts=("history",),
    ),
    "replay of a replay": Plant(
        [("sql/history/replay.sql", "and (m.replay is null", "and (true")],
        frozenset({"replays", "second copies"}),
        ("stream_keys", "jobs_keys"),
        ("replay",),
        parts=("history",),
    ),
    "duplicate of the dead": Plant(
        [
            (
                DEDUPE,
                "    exit when v_lock is not null;\n",
                "    if exists (select from relay.dead d where d.sink = sink and d.dedupe_key = written.dedupe_key)"
                " then return 'certain'; end if;\n    exit when v_lock is not null;\n",
            )
        ],
        frozenset({"duplicates"}),
        ("local_threads", "local_processes"),
        ("look",),
        parts=("duplicates",),
    ),
    "cancel without a look at claims": Plant(
        [(CANCEL, "relay.unclaimed(array[v_ctid], true) = '{}'", "false")],
        frozenset({"cancelled and sent"}),
        ("stream", "jobs_keys"),
        ("freeze redis", "look"),
        parts=("waiting",),
    ),
    "hold only at the command": Plant(
        [(TAKE, "where message.hold is not null", "where false")],
        frozenset({"held and sent"}),
        ("stream", "jobs_keys"),
        ("hold",),
        parts=("waiting",),
    ),
    "expiry only by the sweep": Plant(
        [(TAKE, "expires_at <= (select clock_timestamp())", "id < 0")],
        frozenset({"expiry"}),
        ("stream", "jobs_keys"),
        ("look",),
        parts=("waiting",),
    ),
    "merge with a claimed message": Plant(
        [
            (DEDUPE, "lock.\n  if v_old = '{}' or cardinality", "lock.\n  if v_old = '{}' or false and cardinality"),
            (
                DEDUPE,
                "locked);\n  if v_old = '{}' or cardinality",
                "locked);\n  if v_old = '{}' or false and cardinality",
            ),
            (DEDUPE, "not relay.is_claimed(live.sink, live.id)", "true"),
        ],
        frozenset({"lost"}),
        ("stream", "jobs"),
        ("pause writes",),
        {"lease": "20s", "send_timeout": "10s", "workers": 4},
        parts=("waiting",),
    ),
    "overtaking within a key": Plant(
        [("relay/claims/priority/overtaking.py", "chain.popleft()", "chain.pop()")],
        frozenset({"out of order"}),
        ("stream_keys", "jobs_keys"),
        ("flood",),
        parts=("turns",),
    ),
    "low priority starves": Plant(
        [("relay/claims/priority/shares.py", "GUARANTEED_PERCENT = 10", "GUARANTEED_PERCENT = 0")],
        frozenset({"unfair"}),
        ("stream", "jobs"),
        ("flood",),
        parts=("turns",),
    ),
    "a probe always takes the oldest messages": Plant(
        [
            ("relay/delivery/recovery.py", "self._searches.take()", "None"),
            (
                "relay/claims/outages/parking.py",
                "    if name == OTHERS:\n        return _Counts(oldest=1",
                "    return _Counts(10)\n    if name == OTHERS:\n        return _Counts(oldest=1",
            ),
            ("relay/claims/outages/parking.py", "and result.probes > 1", "and False"),
        ],
        frozenset({"no progress"}),
        ("hooks", "hooks_keys"),
        ("look",),
        parts=("refusals",),
    ),
    "window forgets claims": Plant(
        [("sql/rate_limits/rate_limits.sql", "coalesce(sum(cardinality(c.ids)), 0)", "0 * count(*)")],
        frozenset({"window exceeded"}),
        ("jobs", "jobs_keys"),
        ("pause writes", "look", "look"),
        {"lease": "20s", "send_timeout": "10s", "batch_messages": 100, "workers": 2},
        parts=("window",),
    ),
    "stuck jobs fill the batch": Plant(
        [
            (
                SCHEDULER,
                "self._max_jobs - self._running_jobs\n",
                "self._max_jobs - self._running_jobs - len(self._stuck_calls)\n",
            )
        ],
        frozenset({"no progress"}),
        ("local_threads",),
        ("look",),
        {"workers": 1, "batch_messages": 1},
        parts=("stops",),
    ),
    "no check sees waiting jobs": Plant(
        [
            ("relay/process/health.py", " + WATCHER.stuck_locations(self._stuck_after_s)", ""),
            ("relay/admin/status.py", "sink.oldest_due_seconds > max_age", "False"),
        ],
        frozenset({"no alarm"}),
        ("local_threads",),
        ("look",),
        {"workers": 1},
        parts=("stops",),
    ),
    "a tick without a lock": Plant(
        [("sql/admin/schedules.sql", " and s.next_tick = %(tick)s and s.cron", " and s.cron")],
        frozenset({"ticks"}),
        ("stream", "jobs"),
        ("disturb database",),
        parts=("schedules",),
    ),
    "a consumer ignores that a key waits": Plant(
        [
            (
                "relay/python_jobs/consuming/store.py",
                "keys_read_at < lease.keys_since or keys is None or key in keys",
                "False",
            )
        ],
        frozenset({"out of order"}),
        ("stream_consumer_skip", "stream_consumer_block"),
        ("vacuum",),
    ),
}


def planted(name: str) -> AbstractContextManager[Path]:
    """A copy of the product with this bug, as of `patched`."""
    return patched(PLANTS[name].changes)
