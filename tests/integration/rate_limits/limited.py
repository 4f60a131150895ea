"""Several relays of one limited sink, step by step in this process. Time passes by SQL."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest

from relay.admin.status import read_status
from relay.claims.queue import Queue
from relay.config.load import load
from relay.database.connection import Database
from relay.delivery.leases import Leases
from relay.process.worker import Engine, new_engine, new_queue
from relay.rate_limits.limiter import Limiter
from relay.rate_limits.window import WindowPoller
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from tests.harness.outbox import LONG_LEASE, Outbox


class Limited:
    """The sink `main` with these keys."""

    def __init__(self, outbox: Outbox, stack: ExitStack, keys: dict[str, Any]) -> None:
        outbox.configure(**{"lease": LONG_LEASE, "send_timeout": "15s", "batch_messages": 1000, **keys})
        self.outbox, self._stack = outbox, stack
        self.settings = load(None, outbox.environment).sinks["main"]
        self.metrics = Metrics()
        self.engines = [self.engine(), self.engine()]
        self.watch = stack.enter_context(closing(WindowPoller(self.database(), self.settings, self.metrics)))
        self.limiter = Limiter(self.database(), self.settings, self.metrics)

    def database(self) -> Database:
        return self._stack.enter_context(closing(Database(self.outbox.url)))

    def queue(self) -> Queue:
        return new_queue(self.database(), self.settings, "limited")

    def engine(self) -> Engine:
        sink = self.settings.sink_class(self.settings.config)
        engine = new_engine(self.queue(), sink, leases=Leases(), shutdown=Shutdown(), metrics=self.metrics)
        return self._stack.enter_context(closing(engine))

    def send(self) -> int:
        """Let the relays work until none claims anything; how many messages left the outbox."""
        before = self.outbox.count()
        while 0.0 in [engine.run_once() for engine in self.engines]:
            pass
        return before - self.outbox.count()

    def read(self) -> None:
        """It is time for the next read of the broker."""
        self.age("asked_at", 1)
        self.watch.tick()

    def age(self, column: str, seconds: float) -> None:
        self.outbox.sql(f"update relay.paces set {column} = {column} - make_interval(secs => %s)", seconds)

    def waits(self) -> str | None:
        """What `relay status` says."""
        status = read_status(self.database())
        return status.limit_reason(status.sinks[0])


MakeLimited = Callable[..., Limited]


@pytest.fixture
def limited(outbox: Outbox) -> Iterator[MakeLimited]:
    with ExitStack() as stack:
        yield lambda **keys: Limited(outbox, stack, keys)
