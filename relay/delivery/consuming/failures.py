"""A consumer's only use of the database, in a thread of its own: it stores failures, and knows the keys that wait.

A key *waits* while the outbox has one of its stored messages, or a dead one blocks it. Its next messages must follow
into the outbox. The consumer reads the waiting keys when it gets a new lease, and adds those that it stores itself. So
it asks the database only about keys that have waited.
"""

from __future__ import annotations

import math
import queue
import random
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple

import psycopg

from relay.claims.outcomes import sanitize, validate
from relay.claims.settlement import UNCOUNTED_RETRY_S
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.database.failures import is_row_error
from relay.delivery.consuming.backlog import Fetched
from relay.errors import RelayError
from relay.liveness import expect_progress_within
from relay.log import log
from relay.outage_retries import Backoff
from relay.statements import statement
from relay.telemetry.logs import log_failed
from relay.telemetry.metrics import Metrics
from sinks.base import Defer, Reject, Retry
from sinks.sources import UNREADABLE, Lease
from sinks.wire import digits_kept

MOST_STORED: Final = 100
"""The jobs from which on a statement takes no further lane. Each job needs a place in the server's table of locks."""
MOST_KEYS: Final = 10_000
"""The most waiting keys in memory. With more, the consumer asks about the keys of each fetch."""
KEYS_INTERVAL_S: Final = 1.0
"""The fewest seconds between two reads of the waiting keys."""
OVERFLOW_INTERVAL_S: Final = 10.0
"""The same, while there are too many."""
SUSPECT_CRASHES: Final = 2
"""The crashes after which a message goes to the outbox untried. Workers find out there whether it is the cause."""


class Answer(NamedTuple):
    """What became of a lane."""

    lane: Sequence[Fetched]
    is_stored: bool
    """False if its key does not wait, or its lease is lost."""


class FailureStore:
    """Stores lanes of jobs, each job with its `outcome`. The consumer's thread calls `submit` and `may_wait`.

    Args:
        on_answer: called when `answers` has grown.
    """

    def __init__(
        self, database: Database, settings: SinkSettings, metrics: Metrics, on_answer: Callable[[], None]
    ) -> None:
        self._database, self._settings, self._metrics, self._on_answer = database, settings, metrics, on_answer
        self._lanes: queue.SimpleQueue[Sequence[Fetched]] = queue.SimpleQueue()
        self._batch: list[Sequence[Fetched]] = []
        self.answers: deque[Answer] = deque()
        self._keys: set[str] | None = set()
        """The keys that may wait; None if there are too many."""
        self._keys_at = -math.inf
        """The `time.monotonic()` before they were read."""
        self._wants_keys = False

    def submit(self, lane: Sequence[Fetched]) -> None:
        """Store a lane. One that was not tried, and is not suspect, is stored only if its key waits."""
        self._lanes.put(lane)

    def may_wait(self, key: str, lease: Lease) -> bool:
        """Return False if a key is known not to wait."""
        # In this order: the other thread sets the time last.
        keys_at, keys = self._keys_at, self._keys
        return keys_at < lease.keys_since or keys is None or key in keys

    def note_lease(self, lease: Lease) -> None:
        """Have the waiting keys read again, if they are too old for this lease, or soon will be for such leases."""
        is_too_many = self._keys is None or len(self._keys) > MOST_KEYS
        if (is_too_many or lease.keys_since > self._keys_at - KEYS_INTERVAL_S) and not self._wants_keys:
            interval_s = OVERFLOW_INTERVAL_S if is_too_many else KEYS_INTERVAL_S
            if time.monotonic() >= self._keys_at + interval_s:
                self._wants_keys = True
                self._lanes.put(())

    def run(self, wait_for_end: Callable[[float], bool]) -> None:
        """Work until `wait_for_end`, which waits up to so many seconds, returns True."""
        backoff, pause_s = Backoff(0.1, 2.0), 0.0
        while not wait_for_end(pause_s):
            expect_progress_within(2.0)
            try:
                self._round()
            except RelayError as error:
                if not backoff.failures:
                    text = "failures cannot be stored, and stay unacknowledged"
                    log.warning(text, code="failures_not_stored", sink=self._settings.name, reason=str(error))
                pause_s = backoff.next()
            else:
                backoff.reset()
                pause_s = 0.0
        self._database.close()

    def _round(self) -> None:
        with suppress(queue.Empty):
            while sum(map(len, self._batch)) < MOST_STORED and self._bytes() < self._settings.batch_bytes:
                self._batch.append(self._lanes.get(block=not (self._batch or self._wants_keys), timeout=1.0))
        if self._wants_keys:
            self._read_keys()
        lanes = [lane for lane in self._batch if lane]
        live = [lane for lane in lanes if not lane[0].record.lease.is_lost()]
        asked = {lane[0].key for lane in live if _only_follows(lane[0])}
        free = asked - self._waiting(asked)
        stored = [job for lane in live if lane[0].key not in free for job in lane]
        self._store(stored)
        if self._keys is not None:
            self._keys -= free
            self._keys |= {job.key for job in stored if job.key is not None}
        firsts = set(stored)
        self.answers += [Answer(lane, lane[0] in firsts) for lane in lanes]
        self._batch.clear()
        if lanes:
            self._on_answer()

    def _bytes(self) -> int:
        return sum(len(job.message.data) for lane in self._batch for job in lane)

    def _read_keys(self) -> None:
        started = time.monotonic()
        rows = self._database.query(statement("consuming/keys"), {"sink": self._settings.name, "rows": MOST_KEYS})
        self._keys = {key for (key,) in rows} if len(rows) < MOST_KEYS else None
        self._keys_at, self._wants_keys = started, False

    def _waiting(self, keys: set[str | None]) -> set[str | None]:
        # No stored message has a key that PostgreSQL refuses.
        asked = [key for key in keys if key is not None and "\0" not in key]
        if not asked:
            return set()
        rows = self._database.query(statement("consuming/waiting"), {"sink": self._settings.name, "keys": asked})
        return {asked[nth - 1] for (nth,) in rows}

    def _store(self, jobs: Sequence[Fetched]) -> None:
        """Store jobs in their order. One whose content the database refuses is dead, with its data as its body."""
        try:
            self._write(jobs)
        except (RelayError, ValueError, RecursionError) as error:
            cause = error.__cause__ if isinstance(error, RelayError) else error
            if not (is_row_error(cause) or isinstance(cause, psycopg.DataError | ValueError | RecursionError)):
                raise
            if len(jobs) > 1:
                for job in jobs:
                    self._store([job])
                return
            message = jobs[0].message
            bare = message._replace(kind=UNREADABLE, key=None, payload=None, body=message.data, headers={})
            stand_in = Fetched(replace(jobs[0].record, message=bare), 0, None)
            reason = f"the database refuses its kind, key, headers or payload ({type(cause).__name__})"
            stand_in.outcome = Reject(jobs[0].record.problem or reason)
            self._write([stand_in])

    def _write(self, jobs: Sequence[Fetched]) -> None:
        if not jobs:
            return
        settings, started = self._settings, time.monotonic()
        assert settings.source is not None  # noqa: S101 - only such a sink has a consumer
        rows = [self._row_of(job) for job in jobs]
        shared = {
            "sink": settings.name,
            "source": settings.source.name,
            "group": settings.subscription.group,
            "blocks": settings.after_dead == "block",
        }
        columns = {name: [row[name] for row in rows] for name in rows[0]}
        results = [result for (result,) in self._database.query(statement("consuming/store"), shared | columns)]
        self._metrics.took("settle", settings.name, started)
        self._report(rows, results)

    def _row_of(self, job: Fetched) -> dict[str, Any]:
        message, record = job.message, job.record
        (outcome,) = [None] if job.outcome is None else validate([job.outcome])
        after_s, max_attempts = 0.0, record.max_attempts
        if isinstance(outcome, Retry):
            least_s = random.random() * self._settings.backoff.base if outcome.counted else UNCOUNTED_RETRY_S
            after_s, max_attempts = max(outcome.after, least_s), max_attempts or outcome.max_attempts
        return {
            "message_id": message.message_id,
            "kind": message.kind,
            "key": message.key,
            "payload": message.payload,
            "body": message.body,
            "headers": digits_kept(message.headers).encode() if message.headers else None,
            "created_us": message.created_us,
            "error": sanitize(outcome.reason) if isinstance(outcome, Retry | Reject | Defer) else None,
            "after": float(after_s),
            "counted": isinstance(outcome, Reject) or (isinstance(outcome, Retry) and outcome.counted),
            "rejected": isinstance(outcome, Reject),
            # If the count may be harmless, the outbox counts afresh, and still finds a message that kills its process.
            "suspect": record.crashes >= SUSPECT_CRASHES and not record.may_be_passed_over,
            "max_attempts": max_attempts,
        }

    def _report(self, rows: Sequence[dict[str, Any]], results: Sequence[str]) -> None:
        name, counts = self._settings.name, Counter[str]()
        for row, result in zip(rows, results, strict=True):
            if result == "dead":
                identity = {"message_id": str(row["message_id"]), "kind": row["kind"]}
                log.warning("message is dead", code="message_dead", sink=name, **identity, reason=row["error"])
                counts["dead"] += 1
            elif result == "stored":
                counts["retried" if row["counted"] else "held"] += 1
        retried = (row for row, result in zip(rows, results, strict=True) if result == "stored" and row["counted"])
        log_failed(name, [(None, row["kind"], row["error"]) for row in retried])
        if suspects := sum(row["suspect"] for row in rows):
            text = "messages go to the outbox, because two consumers have died or stalled with them"
            log.warning(text, code="suspects_stored", sink=name, count=suspects)
        self._metrics.count(name, counts, [], 0)


def _only_follows(job: Fetched) -> bool:
    return job.outcome is None and job.record.crashes < SUSPECT_CRASHES
