"""Sinks of one database, served in this process step by step: real brokers, no threads, and time passes by SQL."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from types import TracebackType
from typing import Any
from unittest.mock import patch

import psycopg

from relay.admin.apply import apply
from relay.claims.claim import LostClaim
from relay.claims.queue import Queue, SharedState
from relay.config.load import load
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.delivery.leases import Leases
from relay.maintenance.claim_reaper import reap
from relay.process.worker import Engine, new_engine, new_queue
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from tests.harness.maintenance import maintain
from tests.servers.base import wait_until

QUICK: Mapping[str, Any] = {"max_attempts": 2, "backoff": {"base": "10ms", "max": "20ms"}}


def _whole(keys: Mapping[str, Any]) -> dict[str, Any]:
    """With what is not said; `shards` only where there is an order, so that a test may give it for both."""
    ordered = keys.get("order") == "key"
    return {**QUICK, **{key: value for key, value in keys.items() if ordered or key != "shards"}}


class Served:
    """The sinks of a configuration, and what a test writes for them.

    Args:
        sinks: keys of each sink, by name.
        database: keys of `[database]` besides `url`.
    """

    def __init__(
        self, url: str, sinks: Mapping[str, Mapping[str, Any]], *, database: Mapping[str, Any] | None = None
    ) -> None:
        self.url = url
        environment = {
            "RELAY_SINKS": json.dumps({name: _whole(keys) for name, keys in sinks.items()}),
            "RELAY_ROUTES": json.dumps([{"kind": "*", "sink": next(iter(sinks))}]),
            "RELAY_DATABASE": json.dumps({"url": url, **(database or {})}),
        }
        settings = load(None, environment)
        with closing(Database(url)) as connection:
            apply(connection, settings)
        self.metrics = Metrics()
        self.engines = [self._engine(sink) for sink in settings.sinks.values()]
        self.database = Database(url)

    def _engine(self, sink: SinkSettings) -> Engine:
        return new_engine(
            new_queue(Database(self.url), sink, "served", SharedState(sink)),
            sink.sink_class(sink.config),
            leases=Leases(),
            shutdown=Shutdown(),
            metrics=self.metrics,
        )

    def __enter__(self) -> Served:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for engine in self.engines:
            engine.close()
        self.database.close()

    def sql(self, text: str, *parameters: Any) -> list[tuple[Any, ...]]:
        """Run one statement in its own transaction; the rows, if it gives any."""
        with psycopg.connect(self.url, autocommit=True) as connection:
            cursor = connection.execute(text.encode(), parameters or None)
            return cursor.fetchall() if cursor.description else []

    def write(self, kind: str, key: str, payload: int) -> int:
        """A message; its id."""
        text = "insert into relay.outbox (kind, key, payload) values (%s, %s, to_json(%s)) returning id"
        return int(self.sql(text, kind, key, payload)[0][0])

    def upkeep(self) -> None:
        """What a relay's maintenance does in a round; every backoff is over, and leases live on."""
        self.sql("update relay.stuck_keys set retry_at = now() where retry_at is not null")
        self.sql("update relay.outbox set run_at = now() where run_at < 'infinity' and last_error is not null")
        maintain(self.database)

    def round(self) -> list[float | None]:
        """Let each worker run one round; what each says about its next round."""
        return [engine.run_once() for engine in self.engines]

    def send_and_lose_the_claim(self) -> None:
        """Rounds until something is claimed; the reaper comes between the send and the settle."""

        def too_late(*_: object) -> None:
            self.sql("update relay.claims set locked_until = now() - interval '1 second'")
            assert reap(self.database)
            raise LostClaim

        with patch.multiple(Queue, settle=too_late, settle_and_claim=too_late):
            wait_until(lambda: 0.0 in self.round(), what="a claim")

    def work(self, ids: Iterable[int], timeout: float = 30.0) -> None:
        """Rounds and upkeep until these messages have left the queue."""
        wanted = list(ids)
        deadline = time.monotonic() + timeout
        while left := self.live(wanted):
            waits = self.round()
            if 0.0 not in waits:
                self.upkeep()
            if time.monotonic() > deadline:
                rows = self.sql(
                    "select id, sink, left(kind, 40), attempts, run_at::text, last_error from relay.outbox"
                    " where id = any(%s)",
                    left,
                )
                raise AssertionError(f"still there: {rows}")

    def live(self, ids: Sequence[int]) -> list[int]:
        """Those of these messages that have not left the queue."""
        return [row[0] for row in self.sql("select id from relay.outbox where id = any(%s) order by id", list(ids))]

    def dead(self) -> dict[int, str]:
        """Dead messages and why they are so."""
        return dict(self.sql("select id, error from relay.dead"))
