"""The engine for sinks that send whole batches, but have to upload large payloads first."""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import cast

from relay.claims.regrouping import regroup
from relay.delivery.active import NORMAL_PURPOSE, ActiveClaim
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

    def _capacity(self, *, top_up: bool = False) -> int:
        return self._scheduler.space(self._feed) if self._may_claim() else 0

    def _start(self, active_claim: ActiveClaim, preset_outcomes: Mapping[int, Outcome]) -> None:
        claim = active_claim.claim
        sink = cast(Uploading, self._sender.sink)
        large_ids = {
            message.id
            for index, message in enumerate(claim.messages)
            if sink.is_large(message) and index not in preset_outcomes
        }
        large_ids -= claim.unsent.keys()
        if not large_ids or active_claim.purpose != NORMAL_PURPOSE or claim.is_suspect:
            self._send_whole(active_claim, preset_outcomes)
            return
        jobs = self._jobs_of(
            active_claim,
            {index: DELIVERED for index, message in enumerate(claim.messages) if message.id not in large_ids},
        )
        lanes = link_lanes(self._sender.sink, jobs, ordered=claim.ordered)
        self._overflow.mark_for_parking(claim, lanes)
        if self._take_allowance(active_claim, max(0, self._count_sendable(lanes) - len(preset_outcomes))):
            for first_job in lanes:
                self._plan_uploads(active_claim, first_job, sink)
            self._schedule(active_claim, lanes)

    def _plan_uploads(self, active_claim: ActiveClaim, first_job: ScheduledJob, sink: Uploading) -> None:
        if first_job.outcome not in (None, DELIVERED):
            return
        large_jobs = [job for job in first_job.lane() if job.outcome is None]
        for job in large_jobs:
            job.outcome = DELIVERED
            with suppress(Exception):  # The send tries again, and its error is handled like any other.
                job.message = sink.plan_upload(job.message)
                job.outcome = None
        if large_jobs and first_job.next is not None:
            self._groups.expect(active_claim, [first_job])

    def _settle(self, ended_jobs: EndedJobs) -> None:
        uploaded_messages = {job.message.id: job.message for job in ended_jobs.jobs if job.outcome is DELIVERED}
        other_jobs = [job for job in ended_jobs.jobs if job.message.id not in uploaded_messages]
        if other_jobs or not uploaded_messages:
            super()._settle(ended_jobs._replace(jobs=other_jobs))
        for source, ids in ids_by_claim(job for job in ended_jobs.jobs if job.message.id in uploaded_messages).items():
            self._send_uploaded(source, [uploaded_messages[row_id] for row_id in sorted(ids)])

    def _send_uploaded(self, source: ActiveClaim, messages: list[Message]) -> None:
        """Send these messages of a claim as one batch, under a new token.

        A fence assumes that one token stands for one batch, and the claim's other messages go in other batches.
        """
        ids = {message.id for message in messages}
        requested_at = time.monotonic()
        with self._claimer.removing({source: ids}):
            claim = regroup([(source.claim, ids)], self._sender.sink.new_token())
            claim.messages = messages
            is_stored = self._settler.write(claim, partial(self.queue.store_regrouped, claim))
        if is_stored:
            claim.claimed_us += round((requested_at - source.received_at) * 1e6)
            active_claim = self._claimer.begin(claim, NORMAL_PURPOSE, requested_at)
            self._work_on(
                active_claim,
                lambda active_claim: self._send_admitted(active_claim, self._preset_outcomes(active_claim)),
            )

    def _share_shards(self) -> None:
        """Keep the shards of claims with keys. A broker's fence may rely on a single owner for the keys of a shard."""

    def _time_calls(self, jobs: Sequence[ScheduledJob]) -> None:
        """Record nothing. The calls of this engine are uploads, and must not count in the metrics as sends."""
