"""A claim that a worker is working on, and the results of its sends."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import ExitStack
from contextvars import Context
from dataclasses import dataclass
from typing import NamedTuple

from relay.claims.claim import Claim
from relay.claims.outages.searches import Search
from relay.delivery.leases import Lease
from sinks.base import Outcome
from sinks.concurrency import Origin

LONGEST_WAIT_S = 1.0
"""The seconds after its claim at which a message is given back if it has not started."""


class Purpose(NamedTuple):
    """Why a claim was made. The defaults are those of a usual claim."""

    search: Search | None = None
    is_probe: bool = False
    """True if the circuit was open."""


USUAL = Purpose()


@dataclass(slots=True, eq=False)
class ActiveClaim:
    """A claim from its arrival until its last message is settled. Meanwhile the heartbeat renews its lease."""

    claim: Claim
    """The messages that are not settled yet."""
    purpose: Purpose
    received_at: float
    """The `time.monotonic()` of its arrival."""
    lease: Lease
    context: Context
    """The context that has its trace span."""
    resources: ExitStack
    is_scheduled: bool = False
    """True once the scheduler has its messages, which then end in parts."""


@dataclass(slots=True, eq=False)
class ClaimOrigin(Origin):
    """A claim as the scheduler knows it."""

    active: ActiveClaim


@dataclass(slots=True)
class Sent:
    """The result of a send, for a whole claim or for some of its messages."""

    active: ActiveClaim
    claim: Claim
    """The messages that it is about."""
    outcomes: Sequence[Outcome]
    """One for each of these messages."""
    answers: Sequence[Outcome] = ()
    """The outcomes of the messages that the sink got."""
    error: BaseException | None = None
    """The exception of the sink. The answers are then stand-ins."""
    purpose: Purpose = USUAL
    certain: bool = True
    """False if an earlier try had an unknown outcome: a copy of that request may still be under way."""
    is_overlapped: bool = False
    """True if the worker went on meanwhile, so that a later send may have opened the circuit."""
    surplus: Collection[str] = ()
    """The destinations that are only slow. The settle leaves their messages parked."""
