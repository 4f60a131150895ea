"""Passes a worker's claims to its slots, and joins the parts that have ended into claims again."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import groupby
from typing import NamedTuple
from uuid import uuid4

from relay.claims.batch_size import UNSENT
from relay.claims.claim import Claim
from relay.claims.queue import Queue
from relay.claims.regrouping import regroup
from relay.claims.settlement import Settlement
from relay.claims.surplus import Surplus
from relay.errors import RelayError
from relay.liveness import expect_progress_within
from relay.process.active import USUAL, ActiveClaim, Sent
from relay.process.sender import Sender
from relay.process.shutdown import Shutdown
from relay.process.slots import Slots, Step
from relay.telemetry.metrics import Metrics
from sinks.base import DELIVERED, Batch, Message, Outcome
from sinks.concurrency import Capacity, Concurrent, Uploading

UPLOADS = Capacity(2, 2)
"""The uploads that a worker runs at once. Each keeps a large payload in memory."""
MOST_BATCHES = 2
"""The batches' worth of messages or bytes at which a worker stops claiming. Its two largest claims do not count, so
that huge, slow messages do not stop the others.
"""


class Plan(NamedTuple):
    """The lanes of a claim, and the slots that will run them."""

    slots: Slots
    lanes: Sequence[deque[Step]]

    @property
    def messages(self) -> int:
        """The number of messages that may reach the broker."""
        return sum(len(step.rows) for lane in self.lanes if lane[0].outcome in (None, DELIVERED) for step in lane)


class Dispatcher:
    """The slots of one worker: those for sends if its sink is `Concurrent`, and those for uploads.

    Args:
        on_ended: called from a slot's thread when the worker should ask `until_due` again.
    """

    def __init__(
        self, queue: Queue, sender: Sender, shutdown: Shutdown, metrics: Metrics, on_ended: Callable[[], None]
    ) -> None:
        self._queue = queue
        self._settings = queue.shared.settings
        self._destinations = queue.shared.destinations
        self._sender = sender
        self._metrics = metrics
        self._sends = Slots(self._settings, self._capacity, self._send, on_ended, shutdown.is_set)
        self._uploads = Slots(self._settings, lambda _: UPLOADS, self._upload, on_ended, shutdown.is_set)
        self.has_slots = isinstance(sender.sink, Concurrent) and sender.sink.capacity() is not None
        """False if the sink takes whole batches."""
        self.ended: deque[list[Sent]] = deque()
        """The groups of parts that each need one settle."""
        self.uploaded: deque[list[Sent]] = deque()
        """The groups of parts that need no further upload, and can be sent."""

    def room(self, *, is_testing: bool) -> int:
        """Return the number of messages to claim now. `is_testing` is True for a probe or a search."""
        others = sorted(self._queue.in_flight.values(), key=lambda claim: claim.size)[: -UPLOADS.calls]
        size, messages = sum(claim.size for claim in others), sum(len(claim.rows) for claim in others)
        if max(size / self._settings.batch_bytes, messages / self._settings.batch_messages) >= MOST_BATCHES:
            return 0
        if not self.has_slots:
            return self._settings.batch_messages
        may_probe = is_testing or (bool(self._destinations.unavailable) and not self._has_destinations())
        return self._sends.room(prefetch=not may_probe)

    def plan(self, active: ActiveClaim, decided: Mapping[int, Outcome], *, is_uploaded: bool) -> Plan | None:
        """Return how a claim goes to slots, or None if it is sent whole. `decided` has the outcomes, by position,
        of the messages that are not sent.
        """
        if active.claim.is_suspect:
            return None
        if not is_uploaded and (lanes := self._plan_uploads(active, decided)):
            return Plan(self._uploads, lanes)
        if self.has_slots and len(decided) < len(active.claim.rows):
            return Plan(self._sends, self._plan_sends(active, decided))
        return None

    def _plan_uploads(self, active: ActiveClaim, decided: Mapping[int, Outcome]) -> list[deque[Step]]:
        """Return a claim's lanes, or none if nothing needs an upload. A key's messages stay together."""
        claim, sink = active.claim, self._sender.sink
        if not isinstance(sink, Uploading) or active.purpose != USUAL:
            return []
        large = {at for at, one in enumerate(claim.messages) if sink.is_large(one) and one.id not in claim.unsent}
        large -= decided.keys()
        lanes = []
        for positions in _lanes_of(claim) if large else ():
            step = Step(
                [claim.rows[at] for at in positions], [claim.messages[at] for at in positions], outcome=DELIVERED
            )
            if first := large.intersection(positions):
                uploads = [_upload_of(sink, claim.messages[at]) if at in large else None for at in positions]
                step = step._replace(
                    destination=sink.destination(claim.messages[min(first)]), outcome=None, uploads=uploads
                )
            lanes.append(deque([step]))
        return self._with_surplus_parked(self._uploads, claim, lanes)

    def _plan_sends(self, active: ActiveClaim, decided: Mapping[int, Outcome]) -> list[deque[Step]]:
        claim, has_destinations, unavailable = active.claim, self._has_destinations(), self._destinations.unavailable
        steps = []
        for at, (row, message) in enumerate(zip(claim.rows, claim.messages, strict=True)):
            name = self._destinations.name(message) if has_destinations else None
            probes = row.destination if row.destination in unavailable else None
            steps.append(Step([row], [message], name, decided.get(at), probes))
        lanes = [deque(steps[at] for at in positions) for positions in _lanes_of(claim)]
        return self._with_surplus_parked(self._sends, claim, lanes) if active.purpose == USUAL else lanes

    def collect(self) -> None:
        """Fill `ended` and `uploaded`. A probe, and a call that raised, are each judged alone."""
        ended = self._sends.collect()
        uploaded: defaultdict[ActiveClaim, list[Sent]] = defaultdict(list)
        for part in self._uploads.collect():
            (uploaded[part.active] if DELIVERED in part.outcomes else ended).append(part)
        self.uploaded += uploaded.values()
        for _, parts in groupby(ended, lambda part: id(part) if part.error or part.purpose != USUAL else None):
            self.ended.append(list(parts))

    def until_due(self) -> float:
        """Return the seconds after which `collect` should be called."""
        return min(self._sends.until_due(), self._uploads.until_due())

    def mark_surplus(self, settlement: Settlement) -> None:
        """Tell a settle which of its destinations are only slow, so that it leaves the unparking to `refill`."""
        for _, _, surplus in self._surpluses() if settlement.destinations else ():
            for name in surplus.levels.keys() & settlement.destinations.keys():
                settlement.destinations[name].is_surplus = True

    def refill(self) -> bool:
        """Unpark as many messages of each slow destination as that has room for. Return whether there were any."""
        unparked = 0
        with suppress(RelayError):  # The next call that ends tries again, and so does maintenance.
            for slots, destination, surplus in self._surpluses():
                room = slots.take_refill(destination)
                while room > 0 and surplus.levels:
                    found = self._queue.unpark(name := surplus.take_turn(), room)
                    room, unparked = room - found, unparked + found
                    if room:
                        del surplus.levels[name]
        return unparked > 0

    def _surpluses(self) -> Iterator[tuple[Slots, str, Surplus]]:
        for slots in (self._sends, self._uploads):
            for name, surplus in slots.surpluses().items():
                if name not in self._destinations.unavailable:
                    yield slots, name, surplus

    def _with_surplus_parked(self, slots: Slots, claim: Claim, lanes: list[deque[Step]]) -> list[deque[Step]]:
        with suppress(RelayError):  # Then they wait for a slot, and are given back if none comes.
            slots.park_surplus(lanes, lambda: self._queue.shares_of(claim))
        return lanes

    def _has_destinations(self) -> bool:
        """Return whether the messages of the sink may go to different destinations, which need their own calls."""
        capacity = self._capacity(None)
        return self._destinations.sole is None and (capacity.calls_each < capacity.calls or capacity.messages > 1)

    def _capacity(self, destination: str | None) -> Capacity:
        sink = self._sender.sink
        whole = Capacity(1, 1, self._settings.batch_messages, keeps_order=True)
        return (sink.capacity(destination) if isinstance(sink, Concurrent) else None) or whole

    def _send(self, active: ActiveClaim, part: Claim, _steps: Sequence[Step]) -> Sent:
        started = time.monotonic()
        sent = self._sender.send_part(active, part)
        if sent.error is None:
            self._metrics.took("send", part.sink, started)
        return sent

    def _upload(self, active: ActiveClaim, part: Claim, steps: Sequence[Step]) -> Sent:
        expect_progress_within(self._sender.sink.longest_send(Batch(part.token, part.messages, part.claimed_us)))
        try:
            for at, upload in enumerate(steps[0].uploads):
                part.messages[at] = upload() if upload else part.messages[at]
        except BaseException as error:  # noqa: BLE001 - no message may stop the relay
            return Sent(active, part, [UNSENT] * len(part.rows), error=error)
        return Sent(active, part, [DELIVERED] * len(part.rows))


def ids_by_claim(parts: Sequence[Sent]) -> dict[ActiveClaim, set[int]]:
    """Return the message ids of these parts, by the claim that they are in."""
    ids: defaultdict[ActiveClaim, set[int]] = defaultdict(set)
    for part in parts:
        ids[part.active].update(part.claim.ids)
    return ids


def join(parts: Sequence[Sent]) -> Sent:
    """Return these parts as the result of one claim. It is a new one, unless they are all that is left of theirs."""
    first, ids = parts[0], ids_by_claim(parts)
    claim = first.active.claim
    if len(ids) > 1 or len(ids[first.active]) < len(claim.rows):
        claim = regroup([(active.claim, taken) for active, taken in ids.items()], uuid4())
    outcomes: dict[int, Outcome] = {}
    for part in parts:
        outcomes.update(zip(part.claim.ids, part.outcomes, strict=True))
        if claim.receipts is not None and part.claim.receipts is not None:
            claim.receipts.by_id.update(part.claim.receipts.by_id)
            claim.receipts.in_doubt.update(part.claim.receipts.in_doubt)
    answers = [answer for part in parts for answer in part.answers]
    return replace(first, claim=claim, outcomes=[outcomes[row.id] for row in claim.rows], answers=answers)


def _upload_of(sink: Uploading, message: Message) -> Callable[[], Message] | None:
    with suppress(Exception):  # The send tries again, and its error is handled like any other.
        return sink.upload(message)
    return None


def _lanes_of(claim: Claim) -> list[list[int]]:
    """Return the positions of a claim's messages, grouped by the key whose order they must keep."""
    lanes: defaultdict[str | int, list[int]] = defaultdict(list)
    for at, row in enumerate(claim.rows):
        lanes[row.key if claim.ordered and row.key is not None else at].append(at)
    return list(lanes.values())
