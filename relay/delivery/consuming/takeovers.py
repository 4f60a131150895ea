"""Takeovers: a running job of a broker gets a row and a claim in the outbox, and is then acknowledged.

From there on it has the promises of any other claim. It no longer holds up a rebalance, a reload or the group's
position, and a fault of the broker does not stop it.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from uuid import uuid4

import psycopg

from relay.claims.claim import Claim, Row, messages_of, payload_bytes
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.delivery.consuming.backlog import Fetched
from relay.delivery.consuming.rows import StoredRows, is_refused
from relay.errors import RelayError
from relay.statements import statement
from sinks.scheduling.jobs import ScheduledCall


@dataclass(slots=True, eq=False)
class Takeover:
    """A job that the outbox is asked to take over. Without a `claim` afterwards, it stays the broker's."""

    job: Fetched
    call: ScheduledCall
    claim: Claim | None = None
    asked_at: float = 0.0
    """The `time.monotonic()` before the claim was requested."""
    may_try_again: bool = False
    """True if only a fault of the database has prevented it."""
    is_answered: bool = False
    has_ended: bool = False
    """True if the consumer has collected the job before the answer."""


class _Unclaimable(Exception):
    """The transaction has to be rolled back."""


class Takeovers:
    """Makes the claims of takeovers, for one thread. `worker` is the name that they get."""

    def __init__(self, database: Database, settings: SinkSettings, worker: str) -> None:
        self._database, self._settings, self._worker = database, settings, worker
        self._rows = StoredRows(settings)

    def claim(self, takeover: Takeover) -> None:
        """Set the `claim` of a takeover, if it can be had.

        Raises:
            RelayError: it is unknown whether the claim exists. Call this again, which removes it.
        """
        if takeover.claim is not None:
            self._remove(takeover.claim)
            takeover.claim, takeover.may_try_again = None, True
            return
        takeover.asked_at = time.monotonic()
        try:
            with suppress(_Unclaimable), self._database.transaction() as conn:
                takeover.claim = self._store_and_claim(conn, takeover.job)
        except (RelayError, ValueError, RecursionError) as error:
            if takeover.claim is not None:  # Only the commit has failed.
                raise
            takeover.may_try_again = not is_refused(error)

    def _store_and_claim(self, conn: psycopg.Connection[Any], job: Fetched) -> Claim:
        settings, token = self._settings, uuid4()
        if job.record.lease.is_lost():
            raise _Unclaimable
        stored = self._rows.store_params([self._rows.row_of(job, None)])
        if conn.execute(statement("consuming/store"), stored).fetchone() != ("stored",):
            raise _Unclaimable
        claimed = {"token": token, "worker": self._worker, "lease": settings.lease, "ordered": settings.ordered}
        found = conn.execute(statement("consuming/claim"), self._rows.find_params([job]) | claimed, binary=True)
        # The job has started, so a hold no longer applies to it.
        rows = [Row(*row)._replace(hold=None) for row in found]
        if not rows or rows[0].send_limit is not None:
            raise _Unclaimable
        claim = Claim(token, settings.name, rows, messages_of(rows, {}), time.time_ns() // 1000, payload_bytes(rows))
        if settings.ordered:
            claim.ordered, claim.is_narrowed, claim.shards = True, True, (rows[0].shard or 0,)
        return claim

    def _remove(self, claim: Claim) -> None:
        with self._database.transaction() as conn:
            if conn.execute(statement("settle/end_claim"), {"token": claim.token}).rowcount:
                conn.execute(statement("consuming/delete"), _place_of(claim))


def delete_message(database: Database, claim: Claim) -> None:
    """Delete the message of a takeover's claim, if it still exists."""
    database.run(statement("consuming/delete"), _place_of(claim))


def _place_of(claim: Claim) -> dict[str, Any]:
    return {"sink": claim.sink, "shard": claim.rows[0].shard or 0, "id": claim.rows[0].id}
