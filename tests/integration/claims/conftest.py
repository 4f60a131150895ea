"""One worker's queue on a real database, without order and with it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, LiteralString
from uuid import UUID

import psycopg
import pytest

from relay.basics.statements import statement
from relay.claims.claim import Claim
from relay.claims.queue import Queue
from relay.database.connection import Database
from relay.errors import DatabaseUnavailable
from relay.process.worker import new_queue
from sinks.base import Outcome
from tests.harness.ordered import OrderedSink, ordered_sink


class Failing(Database):
    """Fails at reading messages as often as it is told."""

    failures = 0

    def query(self, sql: LiteralString, params: dict[str, Any] | None = None) -> list[tuple[Any, ...]]:
        if sql in (statement("claims/claims/claim_rows"), statement("claims/claims/claim_shards")):
            self._fail()
        return super().query(sql, params)

    @contextmanager
    def transaction(self) -> Iterator[psycopg.Connection[Any]]:
        self._fail()
        with super().transaction() as conn:
            yield conn

    def _fail(self) -> None:
        if self.failures:
            self.failures -= 1
            raise DatabaseUnavailable("as asked")


@dataclass
class Worker:
    """One worker of a sink, without a broker. Its keys are all in one shard."""

    sink: OrderedSink
    queue: Queue
    database: Failing

    def claim(self, limit: int = 100) -> Claim:
        claim = self.queue.claim(limit)
        assert claim
        return claim

    def settle(self, claim: Claim, *outcomes: Outcome, unknown: UUID | None = None) -> None:
        settlement = self.queue.decide(claim, outcomes)
        settlement.unknown = unknown
        self.queue.settle(claim, settlement)

    def rows(self, columns: str = "id") -> list[tuple[Any, ...]]:
        return self.sink.sql(f"select {columns} from relay.outbox order by id")

    def insert(self, *ids: int, **columns: Any) -> Sequence[int]:
        """Messages with these ids, each of a key of its own."""
        for message_id in ids:
            self.sink.sql("select setval('relay.outbox_id_seq', %s, false)", message_id)
            assert self.sink.insert(f"key-{message_id}", **columns) == [message_id]
        return ids


@pytest.fixture(params=["none", "key"])
def worker(relay_database_url: str, request: pytest.FixtureRequest) -> Iterator[Worker]:
    keys = {"shards": 1} if request.param == "key" else {}
    sink = ordered_sink(relay_database_url, order=request.param, backoff={"base": "1h", "max": "1h"}, **keys)
    database = Failing(sink.url)
    queue = new_queue(database, sink.settings, "a worker")
    yield Worker(sink, queue, database)
    queue.close()
