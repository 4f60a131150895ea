"""A claim that a worker is working on, and the results of its sends."""

import time
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from contextvars import Context, copy_context
from dataclasses import dataclass
from typing import NamedTuple

from relay.claims.claim import Claim
from relay.claims.outages.searches import Search
from relay.delivery.leases import Lease
from sinks.base import Cancellation, Outcome
from sinks.contract.concurrency import Origin

START_WITHIN_S = 1.0
"""The maximum number of seconds that a claimed job waits to start. The job is then released, so that any worker can
claim it. A worker that holds claims also sleeps no longer than this.
"""


class Purpose(NamedTuple):
    """The reason for a claim. The defaults describe a normal claim, which is neither a search nor a probe."""

    search: Search | None = None
    is_probe: bool = False
    """True if the circuit was open."""


NORMAL_PURPOSE = Purpose()


@dataclass(slots=True, eq=False)
class ActiveClaim:
    """A claim from its arrival until its last message is settled. Meanwhile the heartbeat renews its lease."""

    claim: Claim
    """The messages that are not settled yet."""
    purpose: Purpose
    received_at: float
    """The `time.monotonic()` at which the worker received the claim."""
    lease: Lease
    context: Context
    """The context in which the claim's trace span is the current one."""
    resources: ExitStack
    is_scheduled: bool = False
    """True once the scheduler has the messages. They are then settled as they end, and not all at once."""


@dataclass(slots=True, eq=False)
class ClaimOrigin(Origin):
    """Links the scheduler's jobs to the claim that they came from."""

    active: ActiveClaim


def origin_of(active_claim: ActiveClaim, max_attempts: int, is_stopping: Callable[[], bool]) -> ClaimOrigin:
    """Return the origin of a claim's jobs, which are about to be scheduled. `max_attempts` is the sink's limit."""
    claim = active_claim.claim
    cancellation = Cancellation(active_claim.lease.lost, is_stopping)
    start_by = time.monotonic() + START_WITHIN_S
    origin = ClaimOrigin(claim.claimed_us, claim.receipts, cancellation, copy_context(), start_by, active_claim)
    origin.in_doubt = claim.in_doubt
    origin.max_attempts = max_attempts
    origin.own_max_attempts = {row.id: row.max_attempts for row in claim.rows if row.max_attempts}
    return origin


@dataclass(slots=True)
class Sent:
    """The result of a send, for a whole claim or for some of its messages."""

    active: ActiveClaim
    claim: Claim
    """A claim with only the messages that this result covers."""
    outcomes: Sequence[Outcome]
    """The outcome of each message of `claim`."""
    sink_outcomes: Sequence[Outcome] = ()
    """The outcomes of the messages that were passed to the sink."""
    error: BaseException | None = None
    """The exception that the sink raised. `sink_outcomes` then contains a `Defer` for each message."""
    purpose: Purpose = NORMAL_PURPOSE
    certain: bool = True
    """False if an earlier try had an unknown outcome: a copy of that request may still be under way."""
    is_overlapped: bool = False
    """True if other sends may have run concurrently, and may have opened the circuit during this send."""
    overflow_names: Collection[str] = ()
    """The names under which slow destinations' overflow is parked. The settle leaves those messages parked."""
