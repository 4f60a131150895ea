"""Sends the messages of one batch that go to one endpoint, and decides whose fault each failure is."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import Final, NamedTuple

from sinks.base import DELIVERED, Batch, Defer, Reject, Retry, SinkConfig
from sinks.events import Events
from sinks.http.client import HttpClient
from sinks.http.endpoint_state import EndpointState, History
from sinks.http.errors import Cause, Failure
from sinks.http.options import HttpOptions
from sinks.http.request import Request, RequestMaker
from sinks.key_order import BatchOutcomes
from sinks.receipts import Receipt, digest

log = Events("sinks.http")

LONGEST_DELAY_S: Final = 300.0
"""The most seconds before the retry of a message whose attempt was not counted, unless `Retry-After` asks for more."""


class Target(NamedTuple):
    """One endpoint of a sink."""

    name: str
    maker: RequestMaker
    state: EndpointState


class Delivery:
    """The requests of one batch to one endpoint: `add` them, then `run`. That sets their `outcomes`, except for those
    that were not started because the claim is lost, the relay stops, or the send has had its time."""

    def __init__(self, target: Target, config: SinkConfig[HttpOptions], batch: Batch, outcomes: BatchOutcomes) -> None:
        self._target = target
        self._config = config
        self._batch = batch
        self._outcomes = outcomes
        self._lanes: dict[str | int, deque[tuple[int, Request]]] = {}
        """Requests with their positions in the batch. Those of a lane, which is a key if ordered, go one by one."""
        self._suspects: list[tuple[int, Failure, History]] = []
        self._cancelled = False
        self._refusal: str | None = None
        """The reason of the last failure that may be the endpoint's."""
        self._unavailable: str | None = None
        """The reason why no further request starts."""
        self._started = time.monotonic()

    def add(self, position: int, request: Request) -> None:
        key = self._batch.messages[position].key if self._config.ordered else None
        self._lanes.setdefault(position if key is None else key, deque()).append((position, request))

    async def run(self, client: HttpClient) -> None:
        ready = deque(self._lanes.values())
        async with asyncio.TaskGroup() as senders:
            for _ in range(min(self._config.options.in_flight, len(ready)) - 1):
                senders.create_task(self._send_in_turn(client, ready))
            await self._send_in_turn(client, ready)
        self._decide_rest()

    async def _send_in_turn(self, client: HttpClient, ready: deque[deque[tuple[int, Request]]]) -> None:
        """Send the next request of one lane after another. A failure that may be the endpoint's ends this sender. So
        an outage costs one round of requests, and a few refused messages stop no others."""
        _, maker, state = self._target
        while ready and self._may_start():
            lane = ready.popleft()
            position, request = lane.popleft()
            started = time.monotonic()
            maker.sign(request, time.time())
            disabled = self._config.options.gone == "disable" and state.disabled(request.url.raw_path)
            failure = disabled or await client.post(request, path_varies=maker.url.varies)
            if failure is None:
                state.accepted_at = max(state.accepted_at, started)
                self._delivered(position)
                if lane:
                    ready.append(lane)
                continue
            lane.clear()
            self._failed(position, request, failure)
            if failure.cause in (Cause.ENDPOINT, Cause.SUSPECT):
                self._refusal = failure.reason
                return

    def _may_start(self) -> bool:
        self._cancelled = self._cancelled or self._batch.lost() or self._batch.stopping()
        self._unavailable = self._unavailable or self._target.state.paused()
        return not (self._cancelled or self._unavailable)

    def _delivered(self, position: int) -> None:
        self._outcomes[position] = DELIVERED
        if self._batch.receipts is not None:
            message = self._batch.messages[position]
            self._batch.receipts.by_id[message.id] = Receipt(self._target.name, digest(message.data))

    def _failed(self, position: int, request: Request, failure: Failure) -> None:
        name, _, state = self._target
        if failure.in_doubt and self._batch.receipts is not None:
            self._batch.receipts.in_doubt.add(self._batch.messages[position].id)
        if failure.cause is Cause.GONE:
            state.disable(request.url.raw_path)
        if failure.cause in (Cause.DEAD, Cause.GONE):
            self._outcomes[position] = Reject(failure.reason)
        elif failure.cause is Cause.ENDPOINT:
            if failure.after:
                state.pause(failure)
            self._outcomes[position] = Defer(state.paused() or failure.reason, name)
        elif failure.cause is Cause.SUSPECT:
            if failure.after:
                state.pause(failure)
            self._suspects.append((position, failure, state.failed(request.id)))
        elif failure.cause is Cause.REFUSED and state.failed(request.id) == "singled out":
            self._outcomes[position] = Retry(failure.reason, failure.after)
        else:
            self._retry_later(position, failure)

    def _decide_rest(self) -> None:
        """Set the outcomes of the suspect failures, and of the requests that were not started."""
        name = self._target.name
        unsent = [position for lane in self._lanes.values() for position, _ in lane]
        # A send that is cut short leaves requests unsent too, but that is not the endpoint's fault.
        reason = self._unavailable or (None if self._cancelled else self._target.state.paused() or self._refusal)
        is_down = bool(unsent and reason) or self._target.state.accepted_at < self._started
        for position, failure, history in self._suspects:
            if is_down and history != "singled out":
                self._outcomes[position] = Defer(failure.reason, name)
            else:
                self._retry_later(position, failure)
        if reason is not None:
            for position in unsent:
                if self._outcomes[position] is None:
                    self._outcomes[position] = Defer(reason, name)

    def _retry_later(self, position: int, failure: Failure) -> None:
        """Retry a message without counting an attempt, after a tenth of its age."""
        age = (self._batch.claimed_us - self._batch.messages[position].created_us) / 1e6
        self._outcomes[position] = Retry(
            failure.reason, max(min(age / 10, LONGEST_DELAY_S), failure.after), counted=False
        )
        if self._target.state.may_warn():
            text = "sink %s, endpoint %s: %s; the message is retried, and no attempt is counted"
            log.warning(text, self._config.name, self._target.name, failure.reason, code="http_request_failed")
