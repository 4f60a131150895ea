"""Sinks with a history in a real Redis; their engines and the commands run in the test's own process."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import pytest
import redis
from psycopg.conninfo import make_conninfo

from relay.cli import main
from relay.config.load import load
from relay.database.connection import Database
from relay.delivery.leases import Leases
from relay.process.worker import Engine, new_engine, new_queue
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from tests.harness.outbox import LONG_LEASE, Outbox

WRITE = """
insert into relay.outbox (kind, key, payload)
select %s, (n %% 5)::text, json_build_array(n) from generate_series(%s::int, %s) n
"""


@dataclass
class Site:
    """Sink `old` has a history and all routes, `new` has neither. Relays and commands have a worker's rights only."""

    outbox: Outbox
    url: str
    redis_url: str
    client: redis.Redis
    patch: pytest.MonkeyPatch
    capture: pytest.CaptureFixture[str]
    written: int = 0

    def configure(self, *, applied: bool = True, routes: Any = None, **sinks: dict[str, Any]) -> None:
        usual = {"type": "redis-stream", "url": self.redis_url, "order": "key", "shards": 4, "lease": LONG_LEASE}
        own = {"old": {"history": "7d"}, "new": {}, **sinks}
        whole = {name: keys if "type" in keys else usual | keys for name, keys in own.items()}
        self.outbox.configure(whole, routes=routes, applied=applied, send_timeout="10s")
        for name, value in {**self.outbox.environment, "RELAY_DATABASE_URL": self.url}.items():
            self.patch.setenv(name, value)

    def write(self, count: int, kind: str = "made") -> None:
        """Messages with five keys, whose payloads count up."""
        self.outbox.sql(WRITE, kind, self.written + 1, self.written + count)
        self.written += count

    def engine(self, sink: str) -> closing[Engine]:
        settings = load(None, self.outbox.environment).sinks[sink]
        queue, sender = new_queue(Database(self.url), settings, "test"), settings.sink_class(settings.config)
        return closing(new_engine(queue, sender, leases=Leases(), shutdown=Shutdown(), metrics=Metrics()))

    def deliver(self, sink: str = "old") -> None:
        with self.engine(sink) as engine:
            while engine.run_once() is not None:
                assert engine.database_error is None

    def entries(self, stream: str) -> list[dict[bytes, bytes]]:
        found: Any = self.client.xrange(stream)
        return [fields for _, fields in found]

    def by_key(self, stream: str) -> dict[bytes, list[int]]:
        """The numbers in a stream, in its order."""
        found: dict[bytes, list[int]] = {}
        for fields in self.entries(stream):
            found.setdefault(fields[b"key"], []).append(json.loads(fields[b"payload"])[0])
        return found

    def run(self, *arguments: str, code: int = 0) -> str:
        """What a command prints: on standard output, or on standard error if it is to fail."""
        self.capture.readouterr()
        with pytest.raises(SystemExit) as ended:
            main(arguments)
        out, err = self.capture.readouterr()
        assert ended.value.code == code, err
        return err if code else out

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--json"))


@pytest.fixture
def site(
    outbox: Outbox,
    redis_url: str,
    redis_client: redis.Redis,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Iterator[Site]:
    role = f"worker_{outbox.sql('select current_database()')[0][0]}"
    outbox.sql(f'create role "{role}" login in role relay_worker')
    monkeypatch.chdir(outbox.folder)
    here = Site(outbox, make_conninfo(outbox.url, user=role), redis_url, redis_client, monkeypatch, capsys)
    here.configure()
    yield here
    outbox.sql(f'drop role "{role}"')
