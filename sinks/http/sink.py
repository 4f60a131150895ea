"""The sink for HTTP endpoints and webhooks.

Delivery is at least once: every copy has the same `Idempotency-Key`. `request.py` encodes messages, `client.py` sends
them, and `errors.py` classifies the responses.
"""

import threading
import time
from collections.abc import Iterator, Mapping
from contextvars import Context
from hashlib import sha256
from typing import Any, NamedTuple

from sinks.base import DELIVERED, Batch, Defer, Message, Reject, SinkConfig, Unsendable
from sinks.basics.events import Events
from sinks.contract.concurrency import AmbiguousFailure, Call, Capacity, Result
from sinks.contract.options import tls_context
from sinks.doctor import Backlog, Examined, Finding
from sinks.http.client import BODY_WAIT_S, HttpClient
from sinks.http.doctor import examine_endpoints
from sinks.http.endpoint_state import EndpointState, state_of
from sinks.http.errors import Cause, Failure
from sinks.http.options import ENDPOINT_NAME, ENDPOINT_NAMES, HttpOptions, endpoints_of
from sinks.http.request import Request, RequestMaker
from sinks.receipts import Receipt, digest
from sinks.runtime.scheduling.batches import ScheduledSink

log = Events("sinks.http")


class Target(NamedTuple):
    """One endpoint of a sink."""

    name: str
    maker: RequestMaker
    state: EndpointState


class HttpSink(ScheduledSink[HttpOptions], Examined):
    """The sink of `type = "http"`. It sends one POST for each message, with several in flight."""

    Options = HttpOptions

    def __init__(self, config: SinkConfig[HttpOptions]) -> None:
        """Check the options, without connecting. Raises `ValueError` if they contradict each other."""
        super().__init__(config)
        self._endpoints = endpoints_of(config)
        self._targets: dict[str, Target] = {}
        for name, endpoint in self._endpoints.items():
            maker = RequestMaker(config, endpoint)
            self._targets[name] = Target(name, maker, state_of(config.name, name, str(maker.url.origin)))
        self._client: HttpClient | None = None
        self._context: Context | None = None
        """The context of the latest call.

        A new context means a new claim, and the TLS files are checked once per claim.
        """
        self._lock = threading.RLock()
        if config.options.ca_file or config.options.cert_file:
            tls_context(config.options.ca_file, config.options.cert_file, config.options.key_file)

    @classmethod
    def defaults(cls, options: HttpOptions) -> Mapping[str, Any]:
        return {"batch_messages": 500}

    @classmethod
    def orders_by_default(cls, options: HttpOptions, client: Mapping[str, Any]) -> bool:
        return True

    def capacity(self, destination: str | None = None) -> Capacity:
        in_flight = self.config.options.in_flight
        targets = len(self._targets)
        return Capacity(in_flight * targets, in_flight, has_contention=targets > 1, timeout_s=self.config.send_timeout)

    def fingerprint(self) -> str:
        # Paths are left out, because they may contain secrets.
        origins = " ".join(f"{name}={target.maker.url.origin}" for name, target in sorted(self._targets.items()))
        if self.sole_destination:
            return f"http {origins}"
        origins_hash = sha256(origins.encode()).hexdigest()[:12]
        return f"http {len(self._targets)} endpoints {origins_hash} by {self.config.options.endpoint}"

    @property
    def sole_destination(self) -> str | None:
        return None if self.config.options.endpoints else self.config.name

    def destination(self, message: Message) -> str:
        """Return the name of the message's endpoint. A well-formed name is accepted even if it is not configured."""
        name = self.sole_destination or self.config.options.endpoint.render(message, self.config.name)
        if name not in self._targets and not ENDPOINT_NAME.fullmatch(name):
            refusal = self.config.options.endpoint.refusal(name, f"a name of {ENDPOINT_NAMES}")
            raise Unsendable(f"endpoint: {refusal}")
        return name

    def open(self) -> None:
        with self._lock:
            self._open()

    def start(self, call: Call) -> None:
        with self._lock:
            client = self._client
            if client is None or call.origin.context is not self._context:
                client = self._open()
                self._context = call.origin.context
            client.start(call, self._post)

    def longest_send(self, batch: Batch) -> float:
        return max(1, len(batch.messages)) * (self.config.send_timeout + BODY_WAIT_S)

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        return examine_endpoints(self.config.options, self._endpoints, backlog, seconds)

    def close(self) -> None:
        with self._lock:
            client, self._client = self._client, None
        if client is not None:
            client.close()

    def _open(self) -> HttpClient:
        if self._client is not None and self._client.is_outdated:
            self.close()
        if self._client is None:
            urls = [
                self.config.options.proxy or "",
                *(str(target.maker.url.origin) for target in self._targets.values()),
            ]
            tls = any(url.strip().startswith("https:") for url in urls)
            self._client = HttpClient(self.config, tls=tls, hosts=len(self._targets))
        return self._client

    async def _post(self, call: Call, client: HttpClient) -> Result:
        message = call.messages[0]
        receipts = call.origin.receipts
        try:
            name = call.destination or self.destination(message)
            if (target := self._targets.get(name)) is None:
                return Defer("no endpoint of this name is configured", name)  # The operator may be about to add it.
            request = target.maker.make(message)
        except Unsendable as error:
            return Reject(str(error))
        if pause_reason := target.state.paused():
            return Defer(pause_reason, name)
        target.maker.sign(request, time.time())
        failure = target.state.disabled(request.url.raw_path) if self.config.options.gone == "disable" else None
        if failure is None:
            failure = await client.post(request, path_varies=target.maker.url.varies)
        if failure is not None:
            if failure.in_doubt:
                call.origin.in_doubt.add(message.id)
            return self._result_of(failure, target, request)
        if receipts is not None:
            receipts.by_id[message.id] = Receipt(name, digest(message.data))
        return DELIVERED

    def _result_of(self, failure: Failure, target: Target, request: Request) -> Result:
        name, _, state = target
        if failure.cause is Cause.GONE:
            state.disable(request.url.raw_path)
        if failure.cause in (Cause.DEAD, Cause.GONE):
            return Reject(failure.reason)
        if failure.after and failure.cause in (Cause.ENDPOINT, Cause.SUSPECT):
            state.pause(failure)
        if failure.cause is Cause.ENDPOINT:
            return Defer(state.paused() or failure.reason, name)
        if state.may_warn():
            text = "sink %s, endpoint %s: a request failed: %s"
            log.warning(text, self.config.name, name, failure.reason, code="http_request_failed")
        outage = Defer(failure.reason, name) if failure.cause is Cause.SUSPECT else None
        return AmbiguousFailure(failure.reason, failure.after, outage, may_count=failure.cause is Cause.REFUSED)
