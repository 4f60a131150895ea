"""The round of a worker whose sink takes whole batches, but has to upload large payloads first."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import cast

from relay.claims.regrouping import regroup
from relay.delivery.active import USUAL, ActiveClaim
from relay.delivery.call_engine import CallEngine
from relay.delivery.ended_jobs import EndedJobs, ids_by_claim
from sinks.base import DELIVERED, Message, Outcome
from sinks.contract.concurrency import Uploading
from sinks.runtime.scheduling.jobs import ScheduledJob, link_lanes


class UploadEngine(CallEngine):
    """Runs each upload as a call of the scheduler, and sends the messages themselves in batches.

    A message that needs no upload is usually sent at once. In an ordered sink, the claim's messages of one key wait
    until all uploads of that key have ended.

    For a job of this engine, `DELIVERED` means only that its message is ready to be sent in a batch.
    """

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
        self._surplus.mark_for_parking(claim, lanes)
        if self._take_allowance(active, max(0, self._sendable(lanes) - len(decided))):
            for first in lanes:
                self._plan_uploads(active, first, sink)
            self._schedule(active, lanes)

    def _plan_uploads(self, active: ActiveClaim, first: ScheduledJob, sink: Uploading) -> None:
        large = [job for job in first.lane() if job.outcome is None] if first.outcome in (None, DELIVERED) else []
        for job in large:
            job.outcome = DELIVERED
            with suppress(Exception):  # The send tries again, and its error is handled like any other.
                job.message, job.outcome = sink.plan_upload(job.message), None
        if large and first.next is not None:
            self._groups.expect(active, [first])

    def _settle(self, ending: EndedJobs) -> None:
        uploaded = {job.message.id: job.message for job in ending.jobs if job.outcome is DELIVERED}
        rest = [job for job in ending.jobs if job.message.id not in uploaded]
        if rest or not uploaded:
            super()._settle(ending._replace(jobs=rest))
        for source, ids in ids_by_claim(job for job in ending.jobs if job.message.id in uploaded).items():
            self._send_uploaded(source, [uploaded[number] for number in sorted(ids)])

    def _send_uploaded(self, source: ActiveClaim, messages: list[Message]) -> None:
        """Send these messages of a claim as one batch, under a new token.

        A fence assumes that one token stands for one batch, and the claim's other messages go in other batches.
        """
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

    def _time_calls(self, jobs: Sequence[ScheduledJob]) -> None:
        """Record nothing. The calls of this engine are uploads, and must not count in the metrics as sends."""
