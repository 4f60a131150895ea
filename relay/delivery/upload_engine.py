"""The round of a worker whose sink takes whole batches, but has to upload large payloads first."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast

from relay.claims.queue import Queue
from relay.claims.regrouping import regroup
from relay.delivery.active import USUAL, ActiveClaim
from relay.delivery.call_engine import CallEngine
from relay.delivery.endings import Ending, ids_by_claim
from sinks.base import DELIVERED, Message, Outcome, Sink
from sinks.contract.concurrency import Call, Capacity, Concurrent, Uploading
from sinks.runtime.executors import ThreadPool
from sinks.runtime.scheduling.jobs import Job, link_lanes

UPLOADS = Capacity(2, 2, has_rivals=True)
"""The uploads that a worker runs at once. Each keeps a large payload in memory."""


class _Uploads(Concurrent):
    """Runs uploads as the scheduler's calls. `DELIVERED` means that the message is ready for its batch."""

    def __init__(self, name: str) -> None:
        self.planned: dict[int, Callable[[], Message]] = {}
        self.done: dict[int, Message] = {}
        self.threads = ThreadPool(f"uploads {name}")

    def capacity(self, destination: str | None = None) -> Capacity:
        return UPLOADS

    def start(self, call: Call) -> None:
        self.threads.run(partial(self._upload, call), call.fail)

    def _upload(self, call: Call) -> Callable[[], None]:
        number = call.messages[0].id
        self.done[number] = call.origin.context.copy().run(self.planned[number])
        return partial(call.end, [DELIVERED])


class UploadEngine(CallEngine):
    """Schedules only the uploads. A key's messages wait for them together, and all others are sent at once."""

    def __init__(self, queue: Queue, sink: Sink, **arguments: Any) -> None:
        super().__init__(queue, sink, **arguments)
        self._uploads = _Uploads(self.name)

    def _callee(self) -> Concurrent:
        return self._uploads

    def _room(self, *, top_up: bool = False) -> int:
        return self._scheduler.space(self._feed) if self._may_claim() else 0

    def _start(self, active: ActiveClaim, decided: Mapping[int, Outcome]) -> None:
        claim, sink = active.claim, cast(Uploading, self._sender.sink)
        large = {one.id for at, one in enumerate(claim.messages) if sink.is_large(one) and at not in decided}
        large -= claim.unsent.keys()
        if not large or active.purpose != USUAL or claim.is_suspect:
            self._send_whole(active, decided)
            return
        jobs = self._jobs_of(active, {at: DELIVERED for at, one in enumerate(claim.messages) if one.id not in large})
        lanes = link_lanes(self._sender.sink, jobs, ordered=claim.ordered)
        self._surplus.set_aside(claim, lanes)
        if self._take_allowance(active, max(0, self._sendable(lanes) - len(decided))):
            for first in lanes:
                self._plan_uploads(active, first, sink)
            self._schedule(active, lanes)

    def _plan_uploads(self, active: ActiveClaim, first: Job, sink: Uploading) -> None:
        large = [job for job in first.lane() if job.outcome is None] if first.outcome in (None, DELIVERED) else []
        for job in large:
            job.outcome = DELIVERED
            with suppress(Exception):  # The send tries again, and its error is handled like any other.
                self._uploads.planned[job.message.id], job.outcome = sink.upload(job.message), None
        if large and first.next is not None:
            self._endings.expect(active, [first])

    def _settle(self, ending: Ending) -> None:
        uploaded = {}
        for job in ending.jobs:
            self._uploads.planned.pop(job.message.id, None)
            message = self._uploads.done.pop(job.message.id, job.message)
            if job.outcome is DELIVERED:
                uploaded[message.id] = message
        rest = [job for job in ending.jobs if job.message.id not in uploaded]
        if rest or not uploaded:
            super()._settle(ending._replace(jobs=rest))
        for source, ids in ids_by_claim(job for job in ending.jobs if job.message.id in uploaded).items():
            self._send_uploaded(source, [uploaded[number] for number in sorted(ids)])

    def _send_uploaded(self, source: ActiveClaim, messages: list[Message]) -> None:
        """Send these messages of a claim under a new token, because a fence takes each token for one batch."""
        ids, asked_at = {message.id for message in messages}, time.monotonic()
        with self._claimer.removing({source: ids}):
            claim = regroup([(source.claim, ids)], self._sender.sink.new_token())
            claim.messages = messages
            is_stored = self._settler.write(claim, partial(self.queue.store_regrouped, claim))
        if is_stored:
            claim.claimed_us += round((asked_at - source.received_at) * 1e6)
            active = self._claimer.begin(claim, USUAL, asked_at)
            self._work_on(active, lambda active: self._send_admitted(active, self._decided(active)))

    def _share_shards(self, *, has_found_nothing: bool) -> bool:
        return False  # A broker's fence may rely on one owner of each shard.

    def _time_calls(self, jobs: Sequence[Job]) -> None:
        """An upload is no send."""

    def close(self) -> None:
        self._uploads.threads.close()
        super().close()
