"""A relay's cache of the unavailable destinations (queues, topics, streams) of one sink.

The table `relay.destinations` is the source of truth, so that all relays together send one probe at a time. Messages
for a destination in this cache are parked without being sent, unless they are probes.

Three names in that table (`POOLS`) are not real destinations. Each names a *pool*: a set of parked messages that are
probed together, as if they had one destination. No new message is addressed to a pool, so a pool never causes a new
message to be parked without a send.
"""

import re
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from uuid import UUID

from relay.claims.batch_size import UNSENT
from relay.claims.claim import Claim, Row
from relay.claims.outages.refusals import Refusals
from relay.runtime.timers import Quota
from sinks.base import DELIVERED, Defer, Message, Outcome, Retry, Sink
from sinks.contract.concurrency import Concurrent

LOCAL_PRECEDENCE_S = 2.0
"""Seconds for which a worker's result takes precedence over the database, because its settle may not have committed
yet.
"""
MAX_LOGS_PER_MINUTE = 20
"""The maximum number of state changes of a sink's destinations that are logged per minute."""

REFUSED = "(refused messages)"
"""The pool of messages that were refused while the broker accepts others: see `refusals.py`."""
UNTRIED = "(untried messages)"
"""The pool of messages that were set aside because they shared a batch with a refused one."""
OTHERS = "(other destinations)"
"""The pool of messages for unavailable destinations beyond `pools.MAX_DESTINATIONS`."""
POOLS = frozenset({REFUSED, UNTRIED, OTHERS})
BY_KEY = "(named by key)"
"""The placeholder that logs show instead of a destination name that contains a message's key."""

BEHIND = Retry("not sent: an earlier message of its key was not delivered")


class _AnyHeaders(dict[str, str]):
    """Dummy headers that have a value for every name, so that any destination template can be rendered."""

    def get(self, name: str, default: object = None) -> str:
        return "x"


class Skipped(Defer):
    """The outcome of a message that was not sent because its destination is known to be unavailable, or that may
    not have been sent.
    """


@dataclass(slots=True)
class DestinationResult:
    """The outcomes of one claim for one destination."""

    reason: str = ""
    """The reason why the destination is unavailable. It is empty if none of the claim's messages was deferred."""
    refused: bool = False
    """True if the broker reported the destination as unavailable for a message that this claim sent."""
    delivered: int = 0
    """The number of messages that the destination accepted."""
    untried: int = 0
    """The number of messages that were unparked for this destination, and whose outcome does not show whether it works.
    Examples are messages that are on hold, were rejected, or were parked under another name.
    """
    probes: int = 0
    """The number of refused messages that were probes."""
    is_selective: bool = False
    """True if the destination accepts some messages and refuses others, so that each parked message has to be tried."""
    lowest_delivered: int | None = None
    """The lowest id among the messages that were unparked for the destination and delivered."""
    lowest_unparked: int | None = None
    """The lowest id among the messages that the settle unparked for the destination."""
    parked: bool = True
    """True if the destination's messages are parked while it is unavailable. False for a sink's only destination, whose
    outage opens the circuit instead.
    """
    rows: list[Row] = field(default_factory=list)
    """The messages to park. Keyed messages of an ordered sink are not among them: they wait with their key."""
    is_overflow: bool = False
    """True if the destination works but is slow. The worker then unparks its messages as slots become free."""
    should_log_change: bool = False
    """True if this claim has changed the destination's availability, and the change should be logged."""

    @property
    def works(self) -> bool:
        return (self.delivered > 0 or self.is_selective) and not self.refused


class Destinations:
    """The unavailable destinations of one sink, shared by its workers in this process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._name_of: Callable[[Message], str | None] = lambda message: None
        self.unavailable: Mapping[str, str] = {}
        """The reason for each unavailable destination, by name."""
        self._probed_by_circuit: frozenset[str] = frozenset()
        self.refusals = Refusals()
        self._log_quota = Quota(MAX_LOGS_PER_MINUTE, 60.0)
        self._are_named_by_key = False
        self._is_delivering = False
        self._has_broker = True
        self._changed_locally_at = -LOCAL_PRECEDENCE_S
        self.sole: str | None = None
        """The sink's only destination; None if it depends on the message, or is unknown."""

    def bind(self, sink: Sink) -> None:
        """Remember the sink's function that names a message's destination, and set `sole`."""
        self.sole = sink.sole_destination
        self._name_of = sink.destination
        self._has_broker = not isinstance(sink, Concurrent) or sink.has_broker
        self.detect_key_in_name(Message(0, "x", None, b"{}", None, _AnyHeaders(), UUID(int=0), 1, 0))

    def for_log(self, name: str, reason: str) -> dict[str, str]:
        """Return the log fields `name` and `reason` of a destination, without any message's key."""
        if self._are_named_by_key and name not in POOLS:
            return {"name": BY_KEY, "reason": mask_name(name, reason)}
        return {"name": name, "reason": reason}

    def refresh(self, unavailable: Mapping[str, str], probed_by_circuit: frozenset[str]) -> None:
        """Update the cache from `relay.destinations`. `unavailable` is ignored for `LOCAL_PRECEDENCE_S` after a worker
        has changed the cache.

        Args:
            unavailable: the reason for each unavailable destination, by name.
            probed_by_circuit: the destinations that the sink's circuit probes, and for which nothing is parked.
        """
        with self._lock:
            self._probed_by_circuit = probed_by_circuit
            if time.monotonic() - self._changed_locally_at >= LOCAL_PRECEDENCE_S:
                self.unavailable = dict(unavailable)

    @property
    def blocked(self) -> str | None:
        """The reason why the sink delivers nothing, if every destination that was tried is unavailable. Else None."""
        if self._is_delivering or not self._has_broker:
            return None
        return next((named(name, reason) for name, reason in list(self.unavailable.items()) if name != REFUSED), None)

    def skip_unavailable(self, claim: Claim) -> dict[int, Outcome]:
        """Return outcomes, by position in the claim, for the messages not to send: those for an unavailable destination
        and, in an ordered sink, the later ones of their keys. Probes and a sink's only destination are exempt.
        """
        unavailable = self.unavailable
        if not unavailable or unavailable.keys() == {self.sole}:
            return {}
        outcomes: dict[int, Outcome] = {}
        stuck_keys: set[str | None] = set()
        for position, (row, message) in enumerate(zip(claim.rows, claim.messages, strict=True)):
            if row.key in stuck_keys:
                outcomes[position] = BEHIND
            elif not row.bypasses_outage:
                name = self.name(message)
                if name is not None and name != self.sole and name in unavailable:
                    outcomes[position] = Skipped(unavailable[name], name)
                    if claim.ordered and row.key is not None:
                        stuck_keys.add(row.key)
        return outcomes

    def results(self, claim: Claim, outcomes: Sequence[Outcome]) -> dict[str, DestinationResult]:
        """Summarize a claim's outcomes by destination, and update the cache. Destinations that were and still are
        healthy are omitted.
        """
        results: dict[str, DestinationResult] = {}
        has_probes = bool([row for row in claim.rows if row.destination is not None])
        is_healthy = not (has_probes or self.unavailable or self._probed_by_circuit)
        if is_healthy and outcomes.count(DELIVERED) == len(claim.rows):
            return results
        for row, outcome in zip(claim.rows, outcomes, strict=True):
            if isinstance(outcome, Defer) and outcome.destination:
                result = results.setdefault(
                    outcome.destination, DestinationResult(parked=outcome.destination != self.sole)
                )
                result.reason = result.reason or outcome.reason
                if not isinstance(outcome, Skipped):
                    result.refused = True
                    if row.bypasses_outage:
                        result.probes += 1
            if row.destination is not None and self._has_stopped_waiting(row.destination, outcome):
                results.setdefault(row.destination, DestinationResult()).untried += 1
        if is_healthy and not results:
            return results
        has_deliveries = DELIVERED in outcomes
        self._add_deliveries(results, claim, outcomes)
        if has_deliveries:
            for name in self._probed_by_circuit - results.keys():
                results[name] = DestinationResult(delivered=1)
        self._update_cache(results, has_deliveries=has_deliveries)
        return results

    def _add_deliveries(self, results: dict[str, DestinationResult], claim: Claim, outcomes: Sequence[Outcome]) -> None:
        selective_names = self.refusals.selective | {UNTRIED}
        for row, message, outcome in zip(claim.rows, claim.messages, outcomes, strict=True):
            if outcome != DELIVERED:
                continue
            name = row.destination or self.name(message)
            if row.destination or name in results or name in self.unavailable:
                result = results.setdefault(str(name), DestinationResult())
                # If a destination refuses only some messages, delivering a new message does not show that it would
                # accept the parked messages.
                if row.destination or name not in selective_names:
                    result.delivered += 1
                if row.destination and result.lowest_delivered is None:
                    result.lowest_delivered = row.id
        for name, result in results.items():
            result.is_selective = name in selective_names

    def _has_stopped_waiting(self, parked_for: str, outcome: Outcome) -> bool:
        """Return whether a message that was unparked for `parked_for` has stopped waiting for it, undelivered.

        The result is False if the message was delivered, stays ready, or is parked for `parked_for` again.
        """
        if isinstance(outcome, Defer):
            return outcome.destination not in (None, self.sole, parked_for)
        return outcome != DELIVERED and outcome is not UNSENT

    def _update_cache(self, results: Mapping[str, DestinationResult], *, has_deliveries: bool) -> None:
        with self._lock:
            old_reasons = self.unavailable
            self._is_delivering = has_deliveries or (self._is_delivering and bool(old_reasons))
            new_reasons = dict(old_reasons)
            for name, result in results.items():
                if result.works:
                    was_unavailable = new_reasons.pop(name, None) is not None
                    result.should_log_change = was_unavailable and self._log_quota.take()
                elif result.refused:
                    result.should_log_change = name not in old_reasons and self._log_quota.take()
                    new_reasons[name] = result.reason
            if new_reasons != old_reasons:
                self._changed_locally_at = time.monotonic()
            self.unavailable = new_reasons

    def detect_key_in_name(self, message: Message) -> None:
        """Record whether the destination's name depends on the message's key, so that logs can mask the name."""
        if self.name(message._replace(key="a")) != self.name(message._replace(key="b")):
            self._are_named_by_key = True

    def name(self, message: Message) -> str | None:
        """Return a message's destination; None if the sink cannot tell."""
        try:
            return self._name_of(message)
        except Exception:  # noqa: BLE001 - a plug-in may raise anything, and the send reports the error
            return None


def mask_name(destination: str, reason: str) -> str:
    """Return the reason with an ellipsis in place of the destination's name."""
    return re.sub(rf"(?<!\w){re.escape(destination)}(?!\w)", "…", reason) if destination in reason else reason


def named(destination: str, reason: str) -> str:
    """Return the reason, prefixed with the destination's name unless the reason already contains the name."""
    return reason if destination in reason else f"{destination}: {reason}"
