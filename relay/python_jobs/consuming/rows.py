"""Converts a broker's jobs into the parameters with which `sql/python_jobs/consuming.sql` stores and finds them in the
outbox.
"""

import random
from collections.abc import Sequence
from hashlib import sha256
from typing import Any, Final

import psycopg

from relay.basics.statements import statement
from relay.claims.outcomes import sanitize, validate
from relay.claims.settlement import UNCOUNTED_RETRY_S
from relay.config.settings import SinkSettings
from relay.database.failures import is_row_error
from relay.errors import RelayError
from relay.python_jobs.consuming.fetched import FetchedJob
from sinks.base import Defer, Message, Outcome, Reject, Retry, Traced
from sinks.contract.declared import Rewrite
from sinks.wire import digits_kept

SUSPECT_CRASHES: Final = 2
"""After this many crashes of its consumers, a message goes to the outbox untried, and runs there as a suspect."""


class ParamsBuilder:
    """Builds the parameters for one sink that consumes a broker."""

    def __init__(self, settings: SinkSettings) -> None:
        assert settings.source is not None  # noqa: S101 - only a sink with a source has a fetcher
        self._settings = settings
        self._common_params = {
            "sink": settings.name,
            "source": settings.source.name,
            "group": settings.subscription.group,
        }

    def row_of(self, job: FetchedJob, outcome: Outcome | None) -> dict[str, Any]:
        """Return the row of a job. `outcome` is None if the job has not ended."""
        message = job.message
        record = job.record
        if outcome is None or isinstance(outcome, Rewrite):
            outcome = None
        else:
            (outcome,) = validate([outcome])
        delay_s = 0.0
        max_attempts = record.max_attempts
        if isinstance(outcome, Retry):
            backoff_s = 0.0 if outcome.has_own_backoff else random.random() * self._settings.backoff.base
            min_delay_s = backoff_s if outcome.counted else UNCOUNTED_RETRY_S
            delay_s = max(outcome.after, min_delay_s)
            max_attempts = max_attempts or outcome.max_attempts
        is_counted = isinstance(outcome, Reject) or (isinstance(outcome, Retry) and outcome.counted)
        # With `may_be_passed_over`, `crashes` is unreliable: it also counts deliveries to consumers that skipped the
        # record because they do not run its kind. So the message is not stored as a suspect. If the message does crash
        # relays, the outbox's own crash count makes it a suspect later.
        is_suspect = record.crashes >= SUSPECT_CRASHES and not record.may_be_passed_over
        tracebacks = outcome if isinstance(outcome, Traced) else Traced()
        return {
            "message_id": message.message_id,
            "kind": message.kind,
            "key": message.key,
            "payload": message.payload,
            "body": message.body,
            "headers": digits_kept(message.headers).encode() if message.headers else None,
            "created_us": message.created_us,
            "error": sanitize(outcome.reason) if isinstance(outcome, Retry | Reject | Defer) else None,
            "after": float(delay_s),
            "counted": is_counted,
            "rejected": isinstance(outcome, Reject),
            "suspect": is_suspect,
            "max_attempts": max_attempts,
            "traceback": tracebacks.traceback,
            "traceback_with_text": tracebacks.traceback_with_text,
        }

    def store_params(self, rows: Sequence[dict[str, Any]]) -> dict[str, Any]:
        """Return the parameters of the statement `store`, for these results of `row_of`."""
        columns = {name: [row[name] for row in rows] for name in rows[0]}
        return {**self._common_params, "blocks": self._settings.after_dead == "block", **columns}

    def find_params(self, jobs: Sequence[FetchedJob]) -> dict[str, Any]:
        messages = [job.message for job in jobs]
        keys = [message.key if message.key is None or is_storable(message.key) else None for message in messages]
        return {**self._common_params, "keys": keys, "digests": [_digest_of(message) for message in messages]}


def set_expiry(conn: psycopg.Connection[Any], builder: ParamsBuilder, jobs: Sequence[FetchedJob]) -> None:
    """Give their `expires_at` to jobs that this transaction has stored."""
    if expiring_jobs := [job for job in jobs if job.record.expires_at is not None]:
        expiries = [float(job.record.expires_at or 0) for job in expiring_jobs]
        conn.execute(
            statement("python_jobs/consuming/set_expiry"), builder.find_params(expiring_jobs) | {"expiries": expiries}
        )


def is_storable(key: str) -> bool:
    """Return False if PostgreSQL would reject the key. No stored message can have such a key."""
    return "\0" not in key and (key.isascii() or key.encode(errors="replace").decode() == key)


def is_refused(error: Exception) -> bool:
    """Return whether an error is about a message's content, so that a further try would fail too."""
    cause = error.__cause__ if isinstance(error, RelayError) else error
    return is_row_error(cause) or isinstance(cause, psycopg.DataError | ValueError | RecursionError)


def _digest_of(message: Message) -> str:
    """Return the suffix of the `dedupe_key` that `relay.store_failure` gives a message."""
    return sha256(message.message_id.bytes + message.kind.encode(errors="replace") + message.data).hexdigest()[:32]
