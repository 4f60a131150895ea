"""The sink for HTTP endpoints and webhooks.

Delivery is at least once: every copy has the same `Idempotency-Key`. `request.py` encodes messages, `delivery.py` sends
those of one endpoint, and `errors.py` classifies the responses.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha256
from typing import Any

from sinks.base import Batch, Defer, Message, Outcome, Reject, Sink, SinkConfig, Unsendable
from sinks.concurrency import Capacity, Concurrent
from sinks.doctor import Backlog, Examined, Finding
from sinks.http.client import BODY_WAIT_S, HttpClient
from sinks.http.delivery import Delivery, Target
from sinks.http.doctor import examine_endpoints
from sinks.http.endpoint_state import state_of
from sinks.http.options import ENDPOINT_NAME, ENDPOINT_NAMES, HttpOptions, endpoints_of
from sinks.http.request import RequestMaker
from sinks.key_order import BatchOutcomes
from sinks.options import tls_context


class HttpSink(Sink[HttpOptions], Concurrent, Examined):
    """The sink of `type = "http"`. It sends one POST for each message, with several in flight."""

    Options = HttpOptions
    # A receiver accepts the old signing secret for a while, so no error would say that there is a new one.
    secrets_interval_s = 2.0

    def __init__(self, config: SinkConfig[HttpOptions]) -> None:
        """Check the options, without connecting. Raises `ValueError` if they contradict each other."""
        super().__init__(config)
        self._endpoints = endpoints_of(config)
        self._targets: dict[str, Target] = {}
        for name, endpoint in self._endpoints.items():
            maker = RequestMaker(config, endpoint)
            self._targets[name] = Target(name, maker, state_of(config.name, name, str(maker.url.origin)))
        self._client: HttpClient | None = None
        self._lock = threading.RLock()
        if config.options.ca_file or config.options.cert_file:
            tls_context(config.options.ca_file, config.options.cert_file, config.options.key_file)

    @classmethod
    def defaults(cls, options: HttpOptions) -> Mapping[str, Any]:
        return {"batch_messages": 500}

    def capacity(self, destination: str | None = None) -> Capacity:
        in_flight = self.config.options.in_flight
        return Capacity(in_flight * len(self._targets), in_flight)

    def fingerprint(self) -> str:
        # Without paths, which may be secrets.
        origins = " ".join(f"{name}={target.maker.url.origin}" for name, target in sorted(self._targets.items()))
        if self.sole_destination:
            return f"http {origins}"
        hashed = sha256(origins.encode()).hexdigest()[:12]
        return f"http {len(self._targets)} endpoints {hashed} by {self.config.options.endpoint}"

    @property
    def sole_destination(self) -> str | None:
        return None if self.config.options.endpoints else self.config.name

    def destination(self, message: Message) -> str:
        name = self.sole_destination or self.config.options.endpoint.render(message, self.config.name)
        if name not in self._targets and not ENDPOINT_NAME.fullmatch(name):
            raise Unsendable(f"endpoint: {self.config.options.endpoint.refusal(name, f'a name of {ENDPOINT_NAMES}')}")
        return name

    def open(self) -> None:
        with self._lock:
            self._open()

    def send(self, batch: Batch) -> Sequence[Outcome]:
        outcomes = BatchOutcomes(batch.messages, ordered=self.config.ordered)
        deliveries: dict[str, Delivery] = {}
        for position in outcomes.undecided():
            message = batch.messages[position]
            try:
                name = self.destination(message)
                if (target := self._targets.get(name)) is None:
                    # The operator may be about to add it.
                    outcomes[position] = Defer("no endpoint of this name is configured", name)
                    continue
                request = target.maker.make(message)
            except Unsendable as error:
                outcomes[position] = Reject(str(error))
                continue
            if name not in deliveries:
                deliveries[name] = Delivery(target, self.config, batch, outcomes)
            deliveries[name].add(position, request)
        with self._lock:
            client = self._open()
            running = [client.start(delivery.run(client)) for delivery in deliveries.values()]
        for future in running:
            future.result()
        return outcomes.complete()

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
            tls = any(target.maker.url.origin.scheme == "https" for target in self._targets.values())
            self._client = HttpClient(self.config, tls=tls)
        return self._client
