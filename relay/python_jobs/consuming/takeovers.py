"""Takeovers: running jobs of a broker get rows and a claim in the outbox, and are then acknowledged.

From then on, these jobs are like any other claimed jobs. They no longer delay a rebalance, a reload or the group's
position, and a fault of the broker does not stop them.

A takeover that has committed is never undone. Another consumer may have found its rows, and acknowledged their records.
"""

import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any
from uuid import uuid4

import psycopg

from relay.basics.statements import statement
from relay.claims.claim import Claim, Row, messages_of, payload_bytes
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.delivery.leases import extend_claims
from relay.errors import RelayError
from relay.python_jobs.consuming.fetched import FetchedJob
from relay.python_jobs.consuming.rows import ParamsBuilder, is_refused, set_expiry
from sinks.base import Cancellation
from sinks.contract.sources import BrokerLease
from sinks.runtime.scheduling.jobs import ScheduledCall


@dataclass(slots=True, eq=False)
class Takeover:
    """A request for the outbox to take over running jobs. The broker keeps the jobs that are not `taken`."""

    calls: Mapping[FetchedJob, ScheduledCall]
    claim: Claim | None = None
    taken: Sequence[FetchedJob] = ()
    """The job of each of the claim's messages."""
    requested_at: float = 0.0
    """The `time.monotonic()` before the claim was requested."""
    stop_at: float = math.inf
    """The `time.monotonic()` at which the jobs must stop if the commit is still unconfirmed. It is shortly before the
    claim's lease expires.
    """
    has_database_failed: bool = False
    """True if the takeover has failed through a fault of the database, and not because a job was refused."""
    ended: list[FetchedJob] = field(default_factory=list)
    """The jobs that ended while the request was under way."""

    def bind_calls(self) -> None:
        """Make the jobs stop at `stop_at`. If the takeover has committed but the response was lost, the claim's lease
        expires soon after that time, and another relay runs the jobs.
        """
        for call in self.calls.values():
            lost = call.origin.cancellation.lost
            stopping = call.origin.cancellation.stopping
            call.origin = replace(call.origin, cancellation=Cancellation(partial(self._is_lost, lost), stopping))

    def _is_lost(self, has_lost_record: Callable[[], bool]) -> bool:
        return has_lost_record() or time.monotonic() >= self.stop_at

    def lift_deadline(self) -> None:
        """Remove the jobs' deadline, because the database has answered. A deadline that has already passed is kept."""
        if time.monotonic() < self.stop_at:
            self.stop_at = math.inf


class _Unclaimable(Exception):
    """Not all jobs could be claimed, so the transaction has to be rolled back."""


class Takeovers:
    """Stores and claims the jobs of takeovers, for one thread. `worker` is the name of the claims' owner."""

    def __init__(self, database: Database, settings: SinkSettings, worker: str) -> None:
        self._database = database
        self._settings = settings
        self._worker = worker
        self._params_builder = ParamsBuilder(settings)

    def claim(self, takeover: Takeover) -> None:
        """Store and claim a takeover's jobs, and set its `claim`. The claim stays None if the outbox does not take the
        jobs.

        Raises:
            RelayError: it is unknown whether the claim exists. Call this again to find out.
        """
        takeover.requested_at = time.monotonic()
        if takeover.claim is not None:
            if not extend_claims(self._database, [takeover.claim.token], self._settings.lease):
                takeover.claim = None
                takeover.taken = ()
                takeover.has_database_failed = True
            return
        try:
            with suppress(_Unclaimable), self._database.transaction() as conn:
                conn.execute(statement("claims/claims/lock_claims"))
                jobs = self._store(conn, [job for job in takeover.calls if not job.record.lease.is_lost()])
                takeover.requested_at = time.monotonic()
                takeover.claim, takeover.taken = self._claim(conn, jobs)
                takeover.stop_at = takeover.requested_at + BrokerLease.SHARE * self._settings.lease
        except (RelayError, ValueError, RecursionError) as error:
            if takeover.claim is not None:  # Only the commit has failed.
                raise
            takeover.has_database_failed = not is_refused(error)

    def _store(self, conn: psycopg.Connection[Any], jobs: Sequence[FetchedJob]) -> list[FetchedJob]:
        """Store jobs, and return those that the outbox did not have yet."""
        rows = [self._params_builder.row_of(job, None) for job in jobs]
        results = (
            conn.execute(statement("python_jobs/consuming/store"), self._params_builder.store_params(rows)).fetchall()
            if rows
            else []
        )
        stored_jobs = [job for job, result in zip(jobs, results, strict=True) if result == ("stored",)]
        set_expiry(conn, self._params_builder, stored_jobs)
        return stored_jobs

    def _claim(self, conn: psycopg.Connection[Any], jobs: Sequence[FetchedJob]) -> tuple[Claim, list[FetchedJob]]:
        """Return the claim, and the jobs in the order of its messages, which may differ from the order of `jobs`."""
        settings = self._settings
        token = uuid4()
        claim_params = {"token": token, "worker": self._worker, "lease": settings.lease, "ordered": settings.ordered}
        params = self._params_builder.find_params(jobs) | claim_params
        result_rows = conn.execute(statement("python_jobs/consuming/claim"), params, binary=True).fetchall()
        # The jobs have started, so neither a hold nor their expiry stops them.
        rows = [Row(*columns)._replace(hold=None, expired=None) for _, *columns in result_rows]
        if not rows or len(rows) != len(jobs) or any(row.must_wait for row in rows):
            raise _Unclaimable
        claim = Claim(token, settings.name, rows, messages_of(rows, {}), time.time_ns() // 1000, payload_bytes(rows))
        if settings.ordered:
            claim.ordered = True
            claim.is_narrowed = True
            claim.shards = tuple({row.shard or 0 for row in rows})
            claim.has_stuck_key = any(row.send_limit is not None for row in rows)
        return claim, [jobs[ordinal - 1] for ordinal, *_ in result_rows]
