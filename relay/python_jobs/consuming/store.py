"""Does a fetcher's database work in a separate thread. It stores jobs in the outbox, and tracks the waiting keys.

A key *waits* while the outbox has one of its stored messages, or while a dead message blocks the key. The key's next
messages must not run from the broker meanwhile. The store reads the waiting keys when the fetcher gets a new lease, and
adds the keys of the jobs that it stores. So the database is asked only about keys that have waited.
"""

import math
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Any, Final, NamedTuple

from relay.basics.statements import statement
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import RelayError
from relay.python_jobs.consuming.delays import MAX_DELAY_S
from relay.python_jobs.consuming.fetched import FetchedJob
from relay.python_jobs.consuming.rows import ParamsBuilder, is_refused, is_storable, set_expiry
from relay.python_jobs.consuming.takeovers import Takeover, Takeovers
from relay.runtime.liveness import expect_progress_within
from relay.runtime.log import log
from relay.runtime.outage_retries import Backoff
from relay.telemetry.logs import log_failed
from relay.telemetry.metrics import Metrics
from sinks.base import Reject
from sinks.contract.sources import UNREADABLE, BrokerLease

MAX_JOBS_PER_STORE: Final = 100
"""Once a statement that stores jobs has this many of them, no further lane is added to it. Storing a job takes an
advisory lock, and the server's table of locks has a limited size.
"""
MAX_WAITING_KEYS: Final = 10_000
"""The maximum number of waiting keys that are cached. Beyond this limit, the fetcher looks up the keys of every fetch
in the database.
"""
KEYS_INTERVAL_S: Final = 1.0
"""The minimum number of seconds between two reads of the waiting keys."""
OVERFLOW_INTERVAL_S: Final = 10.0
"""The minimum number of seconds between two reads of the waiting keys while they exceed `MAX_WAITING_KEYS`."""

Lane = Sequence[FetchedJob]


class KeyState(StrEnum):
    """The state of a key in the outbox."""

    FREE = "free"
    WAITING = "waiting"
    LONG_WAIT = "stuck"
    """The key waits, and its next retry is more than `MAX_DELAY_S` away."""
    BLOCKED = "blocked"
    """The key waits for an operator."""


class Answer(NamedTuple):
    """The answer to `Store.store` or `Store.ask`."""

    lane: Lane
    stored: Collection[FetchedJob]
    """The lane's jobs that are in the outbox."""
    key: KeyState | None = None
    """The state of the lane's key; None in an answer to `store`."""


class Store:
    """Answers requests in the thread that calls `run`. The fetcher's thread submits the requests, and collects the
    `answers`.

    Args:
        worker: the name of the worker that gets the takeovers.
        on_answer: called when `answers` has grown.
    """

    def __init__(
        self, database: Database, settings: SinkSettings, worker: str, metrics: Metrics, on_answer: Callable[[], None]
    ) -> None:
        self._database = database
        self._settings = settings
        self._metrics = metrics
        self._on_answer = on_answer
        self._params_builder = ParamsBuilder(settings)
        self._claims = Takeovers(database, settings, worker)
        self._wake = threading.Event()
        self._takeovers: deque[Takeover] = deque()
        self._lanes_to_look_up: deque[Lane] = deque()
        self._lanes_to_store: deque[Lane] = deque()
        self.answers: deque[Answer | Takeover] = deque()
        self.is_failing = False
        """True while a request cannot be answered."""
        self._backoff = Backoff(0.1, 2.0)
        self._waiting_keys: set[str] | None = set()
        """The keys that may wait; None if there are too many."""
        self._keys_read_at = -math.inf
        """The `time.monotonic()` just before `_waiting_keys` was read."""
        self._wants_keys = False

    def store(self, lane: Lane) -> None:
        """Request that a lane's jobs be stored with their outcomes. A lane whose broker lease is lost is skipped."""
        self._lanes_to_store.append(lane)
        self._wake.set()

    def ask(self, lane: Lane) -> None:
        """Request a lookup of whether the lane's key is waiting, and of which redelivered records are already in the
        outbox.
        """
        self._lanes_to_look_up.append(lane)
        self._wake.set()

    def take_over(self, takeover: Takeover) -> None:
        self._takeovers.append(takeover)
        self._wake.set()

    def wake(self) -> None:
        self._wake.set()

    def may_wait(self, key: str, lease: BrokerLease) -> bool:
        """Return False if a key is known not to wait."""
        # Read the time first. The other thread sets it last, so the keys are at least as new as the time.
        keys_read_at = self._keys_read_at
        keys = self._waiting_keys
        return keys_read_at < lease.keys_since or keys is None or key in keys

    def note_lease(self, lease: BrokerLease) -> None:
        """Request a refresh of the waiting keys, unless they were last read well after the lease's `keys_since`."""
        is_too_many = self._waiting_keys is None or len(self._waiting_keys) > MAX_WAITING_KEYS
        if (is_too_many or lease.keys_since > self._keys_read_at - KEYS_INTERVAL_S) and not self._wants_keys:
            interval_s = OVERFLOW_INTERVAL_S if is_too_many else KEYS_INTERVAL_S
            if time.monotonic() >= self._keys_read_at + interval_s:
                self._wants_keys = True
                self._wake.set()

    def run(self, wait_for_end: Callable[[float], bool]) -> None:
        """Process requests until `wait_for_end` returns True. That function takes a timeout in seconds."""
        pause_s = 0.0
        while not wait_for_end(pause_s):
            expect_progress_within(2.0)
            try:
                self._round()
            except RelayError as error:
                if not self.is_failing:
                    text = "failures cannot be stored, and stay unacknowledged"
                    log.warning(text, code="failures_not_stored", sink=self._settings.name, reason=str(error))
                self.is_failing = True
                pause_s = self._backoff.next()
            else:
                self._backoff.reset()
                self.is_failing = False
                pause_s = 0.0
        self._database.close()

    def _round(self) -> None:
        """Answer some requests. A request stays queued until it has its answer, so an error only delays it."""
        self._wake.clear()
        if not (self._takeovers or self._lanes_to_look_up or self._lanes_to_store or self._wants_keys):
            self._wake.wait(1.0)
        if self._takeovers:
            takeover = self._takeovers[0]
            self._claims.claim(takeover)
            self._note_keys(takeover.taken)
            self._answer(self._takeovers, [takeover])
        if self._wants_keys:
            self._read_keys()
        if self._lanes_to_look_up:
            self._answer(self._lanes_to_look_up, self._look_up(list(self._lanes_to_look_up.copy())))
        if self._lanes_to_store:
            self._answer(self._lanes_to_store, self._store_next())

    def _answer(self, requests: deque[Any], answers: Sequence[Answer | Takeover]) -> None:
        for _ in answers:
            requests.popleft()
        self.answers += answers
        self._on_answer()

    # Keys.

    def _read_keys(self) -> None:
        started_at = time.monotonic()
        rows = self._database.query(
            statement("python_jobs/consuming/keys"), {"sink": self._settings.name, "rows": MAX_WAITING_KEYS}
        )
        self._waiting_keys = {key for (key,) in rows} if len(rows) < MAX_WAITING_KEYS else None
        self._keys_read_at = started_at
        self._wants_keys = False

    def _note_keys(self, stored_jobs: Lane) -> None:
        if self._waiting_keys is not None:
            self._waiting_keys |= {job.key for job in stored_jobs if job.key is not None}

    def _look_up(self, lanes: Sequence[Lane]) -> list[Answer]:
        repeated_jobs = [job for lane in lanes for job in lane if job.record.may_be_repeated]
        rows = (
            self._database.query(
                statement("python_jobs/consuming/stored"), self._params_builder.find_params(repeated_jobs)
            )
            if repeated_jobs
            else ()
        )
        stored_jobs = {repeated_jobs[ordinal - 1] for (ordinal,) in rows}
        keys = {key for lane in lanes if (key := lane[0].key) is not None}
        states: dict[str | None, KeyState] = {}
        if storable_keys := [key for key in keys if is_storable(key)]:
            params = {"sink": self._settings.name, "keys": storable_keys, "seconds": MAX_DELAY_S}
            rows = self._database.query(statement("python_jobs/consuming/waiting"), params)
            states = {storable_keys[ordinal - 1]: KeyState(state) for ordinal, state in rows}
        if self._waiting_keys is not None:
            self._waiting_keys -= keys - states.keys()
            self._waiting_keys |= keys & states.keys()
        return [Answer(lane, stored_jobs.intersection(lane), states.get(lane[0].key, KeyState.FREE)) for lane in lanes]

    # Storing.

    def _store_next(self) -> list[Answer]:
        answers: list[Answer] = []
        jobs: list[FetchedJob] = []
        size = 0
        while (
            len(answers) < len(self._lanes_to_store)
            and len(jobs) < MAX_JOBS_PER_STORE
            and size < self._settings.batch_bytes
        ):
            lane = self._lanes_to_store[len(answers)]
            leased_jobs = () if lane[0].record.lease.is_lost() else lane
            answers.append(Answer(lane, set(leased_jobs)))
            jobs += leased_jobs
            size += sum(len(job.message.data) for job in leased_jobs)
        self._store(jobs)
        self._note_keys(jobs)
        return answers

    def _store(self, jobs: Lane) -> None:
        """Store jobs in their order. A job whose content the database refuses is stored as dead, with raw data."""
        try:
            self._write(jobs)
        except (RelayError, ValueError, RecursionError) as error:
            if not is_refused(error):
                raise
            if len(jobs) > 1:
                for job in jobs:
                    self._store([job])
                return
            message = jobs[0].message
            raw_message = message._replace(kind=UNREADABLE, key=None, payload=None, body=message.data, headers={})
            substitute_job = FetchedJob(replace(jobs[0].record, message=raw_message), 0, None)
            cause = error.__cause__ if isinstance(error, RelayError) else error
            reason = f"the database refuses its kind, key, headers or payload ({type(cause).__name__})"
            substitute_job.outcome = Reject(jobs[0].record.problem or reason)
            self._write([substitute_job])

    def _write(self, jobs: Lane) -> None:
        if not jobs:
            return
        started_at = time.monotonic()
        rows = [self._params_builder.row_of(job, job.outcome) for job in jobs]
        sql = statement("python_jobs/consuming/store")
        params = self._params_builder.store_params(rows)
        if all(job.record.expires_at is None for job in jobs):
            results = self._database.query(sql, params)  # A single statement saves round trips.
        else:
            with self._database.transaction() as conn:
                results = conn.execute(sql, params).fetchall()
                stored_jobs = [job for job, result in zip(jobs, results, strict=True) if result == ("stored",)]
                set_expiry(conn, self._params_builder, stored_jobs)
        self._metrics.took("settle", self._settings.name, started_at)
        self._report(rows, [result for (result,) in results])

    def _report(self, rows: Sequence[dict[str, Any]], results: Sequence[str]) -> None:
        name = self._settings.name
        counts = Counter[str]()
        for row, result in zip(rows, results, strict=True):
            if result == "dead":
                log_fields = {"message_id": str(row["message_id"]), "kind": row["kind"]}
                log.warning("message is dead", code="message_dead", sink=name, **log_fields, reason=row["error"])
                counts["dead"] += 1
            elif result == "stored":
                counts["retried" if row["counted"] else "held"] += 1
        retried_rows = (row for row, result in zip(rows, results, strict=True) if result == "stored" and row["counted"])
        log_failed(name, [(None, row["kind"], row["error"]) for row in retried_rows])
        if suspects := sum(row["suspect"] for row in rows):
            text = "messages go to the outbox, because two consumers have died or stalled with them"
            log.warning(text, code="suspects_stored", sink=name, count=suspects)
        self._metrics.count(name, counts, [], 0)
