"""A database with messages, a scripted broker, and real relays between them: `relay run` as a process."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path
from signal import SIGSTOP
from typing import Any

import pytest

from relay.admin.apply import apply
from relay.config.load import load
from relay.database.connection import Database
from sinks.quantities import format_duration, parse_duration
from tests.harness.scripted import ScriptedBroker
from tests.servers import forked
from tests.servers.base import LOCALHOST, Server, autocommit, free_port, run_server, wait_until

NO_POLLING = """
from relay.process import listener, registration, sleep, watches
sleep.MIN_POLL_INTERVAL_S = sleep.MAX_POLL_INTERVAL_S = 3600.0
watches.Watches.waits = lambda _: {}
listener.PROBE_INTERVAL_S = registration.RENEW_INTERVAL_S = registration.NOTIFY_FOR_S = 3600.0
"""
LONG_LEASE = "30s"
"""The default lease. It outlasts a stall of a busy machine, which would otherwise cause duplicates."""
SHORT_LEASE = "2s"
"""For tests of renewal, and for random faults. Other tests end a lease with `Outbox.expire_claims`."""
SEND_TIMEOUT_S = 10.0
"""The default `send_timeout`, unless the lease is too short for it."""
QUICK: Mapping[str, Any] = {
    "lease": LONG_LEASE,
    "batch_messages": 20,
    "backoff": {"base": "100ms", "max": "1s"},
}
"""The default settings of a sink, with small batches and quick retries."""


@dataclass
class Relay:
    """A running `relay run`."""

    server: Server
    port: int

    @property
    def pid(self) -> int:
        return self.server.pid

    def kill(self) -> None:
        self.server.kill()

    def signal(self, number: int) -> None:
        os.kill(self.pid, number)
        if number == SIGSTOP:
            wait_until(self.server.is_frozen, interval=0.001, what="the relay freezing")

    def exit_code(self, timeout: float = 60.0) -> int:
        """Wait for its end."""
        return self.server.process.wait(timeout)

    def events(self, name: str | None = None) -> list[dict[str, Any]]:
        """What it logged: all, or the events of one code. (A line of a library has none, but a text.)"""
        lines = self.server.log.read_text().split("\n")[:-1]
        found = [json.loads(line) for line in lines if line.startswith("{")]
        return [event for event in found if name in (None, event.get("code"), event["event"])]

    def metric(self, name: str, **labels: str) -> float:
        """The sum of a metric's samples that have these labels."""
        return sum(
            float(line.rpartition(" ")[2])
            for line in self.get("metrics").splitlines()
            if line.partition("{")[0].partition(" ")[0] == name
            if all(f'{label}="{value}"' in line for label, value in labels.items())
        )

    def get(self, path: str) -> str:
        """What it serves there."""
        return _get(self.port, path)[1]

    def healthy(self) -> bool:
        return _get(self.port, "livez")[0] == 200

    def ready(self) -> bool:
        return _get(self.port, "readyz")[0] == 200


def _get(port: int, path: str) -> tuple[int, str]:
    with closing(HTTPConnection(LOCALHOST, port, timeout=20)) as connection:
        connection.request("GET", f"/{path}")
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


@dataclass
class Outbox:
    """One database of this test's own, and what is configured for it."""

    url: str
    folder: Path
    broker: ScriptedBroker
    environment: dict[str, str] = field(default_factory=dict)

    def configure(
        self,
        sinks: Mapping[str, Mapping[str, Any]] | None = None,
        *,
        routes: Sequence[Mapping[str, Any]] | None = None,
        database: Mapping[str, Any] | None = None,
        adopt: Mapping[str, Mapping[str, Any]] | None = None,
        cutover: Mapping[str, Mapping[str, Any]] | None = None,
        applied: bool = True,
        **keys: Any,
    ) -> None:
        """Configure sinks (scripted and quick, unless they say otherwise) and apply that to the database.

        Args:
            sinks: by name; default: one, called `main`.
            routes: default: everything goes to the first sink.
            database: keys of `[database]` besides `url`.
            adopt: adoptions, by name. A bridge waits for no old reader, unless it has `takeover_wait`.
            cutover: their cut-overs.
            applied: False: leave the database as it is.
            keys: further keys of every sink.
        """
        sinks = sinks or {"main": {}}
        whole = {name: self._sink({**keys, **own}) for name, own in sinks.items()}
        self.environment = {
            "RELAY_SINKS": json.dumps(whole),
            "RELAY_ROUTES": json.dumps(routes or [{"kind": "*", "sink": next(iter(whole))}]),
            "RELAY_DATABASE": json.dumps({"url": self.url, "timeout": "5s", **(database or {})}),
            "RELAY_ADOPT": json.dumps({name: _without_wait(own) for name, own in (adopt or {}).items()}),
            "RELAY_CUTOVER": json.dumps(cutover or {}),
            "RELAY_LOG": json.dumps({"format": "json", "level": "info"}),
        }
        if applied:
            with closing(Database(self.url)) as connection:
                apply(connection, load(None, self.environment))

    def stop_polling(self) -> None:
        """Let the relays that start from now on sleep for an hour, unless something wakes them for a reason."""
        self.patch_relays(NO_POLLING)

    def patch_relays(self, code: str) -> None:
        """Let the relays that start from now on run this code first."""
        (self.folder / "sleepy").mkdir()
        (self.folder / "sleepy" / "sitecustomize.py").write_text(code)
        self.environment["PYTHONPATH"] = os.pathsep.join([str(self.folder / "sleepy"), os.getenv("PYTHONPATH", "")])

    def _sink(self, own: Mapping[str, Any]) -> dict[str, Any]:
        scripted = {"type": "scripted", "folder": str(self.broker.folder)} if "type" not in own else {}
        settings = {**scripted, **QUICK, **own}
        timeout_s = min(SEND_TIMEOUT_S, parse_duration(settings["lease"]) / 2)
        return {"send_timeout": format_duration(timeout_s), **settings}

    @contextmanager
    def relay(
        self, *options: str, wait: bool = True, timeout: float = 60.0, port: int = 0, **database: Any
    ) -> Iterator[Relay]:
        """`relay run` for the length of a `with` block.

        Args:
            wait: until it has begun and reaches the database, whatever its brokers do.
            timeout: seconds until it must be.
            port: where it serves HTTP; 0: any.
            database: keys of `[database]` that it sees differently.
        """
        port = port or free_port()
        environment = {**self.environment}
        environment["RELAY_DATABASE"] = json.dumps({**json.loads(environment["RELAY_DATABASE"]), **database})
        # As people start it: `python -m` would look for modules in the current directory first.
        argv = [str(Path(sys.executable).with_name("relay")), "run", "--http", f"{LOCALHOST}:{port}", *options]

        def ready() -> bool:
            said = json.loads(_get(port, "readyz")[1])
            refused = any(sink["state"] == "database" for sink in said["sinks"].values())
            return not wait or not (said["state"] == "starting" or refused)

        with run_server(argv, ready=ready, name="relay", env=environment, cwd=self.folder, timeout=timeout) as server:
            try:
                yield Relay(server, port)
            except BaseException:
                print(f"the relay {server.pid} said:", server.tail(), sep="\n")
                raise

    def run_relay(self, *arguments: str, timeout: float = 60.0, **environment: str) -> subprocess.CompletedProcess[str]:
        """A `relay` command, to its end."""
        argv, variables = [sys.executable, "-m", "relay", *arguments], {**os.environ, **self.environment, **environment}
        return forked.run(argv, env=variables, cwd=self.folder, timeout=timeout)

    def sql(self, text: str, *parameters: Any) -> list[tuple[Any, ...]]:
        """Run one statement in its own transaction; the rows, if it gives any."""
        with autocommit(self.url) as connection:
            cursor = connection.execute(text.encode(), parameters or None)
            return cursor.fetchall() if cursor.description is not None else []

    def insert(self, count: int = 1, kind: str = "made", **columns: Any) -> list[int]:
        """Write messages in one transaction; their ids."""
        values = {"kind": kind, "payload": "{}", **columns}
        names = ", ".join(values)
        marks = ", ".join(["%s"] * len(values))
        rows = self.sql(
            f"insert into relay.outbox ({names}) select {marks} from generate_series(1, %s) returning id",
            *values.values(),
            count,
        )
        return [row[0] for row in rows]

    def insert_timed(self, delay: float = 0.0) -> None:
        """Write a message that says when it is due: in so many seconds."""
        self.sql(
            "insert into relay.outbox (kind, payload, run_at)"
            " select 'timed', to_json(extract(epoch from now + wait)), nullif(now + wait, now)"
            " from (select clock_timestamp() as now, make_interval(secs => %s) as wait) as clock",
            delay,
        )

    def expire_claims(self) -> None:
        """End the lease of every claim, so that a test need not wait for that of a killed or frozen relay."""
        self.sql("update relay.claims set locked_until = now()")

    def end_sessions(self, of: str = "") -> int:
        """Terminate the database sessions of the relays, or of one kind of their threads; how many."""
        ended = self.sql(
            "select pg_terminate_backend(pid) from pg_stat_activity"
            " where datname = current_database() and application_name like %s",
            f"outbox-relay {of}%",
        )
        return len(ended)

    def count(self, where: str = "true", *parameters: Any, table: str = "outbox") -> int:
        """How many rows a table of the relay has."""
        number: int = self.sql(f"select count(*) from relay.{table} where {where}", *parameters)[0][0]
        return number

    def refusals(self) -> int:
        """How many transactions were rolled back, as far as the database's statistics have them."""
        number: int = self.sql("select xact_rollback from pg_stat_database where datname = current_database()")[0][0]
        return number

    def is_empty(self) -> bool:
        """Whether nothing is live or claimed."""
        return self.count() == 0 and self.count(table="claims") == 0

    def wait_until_empty(self, timeout: float = 60.0) -> None:
        wait_until(self.is_empty, timeout=timeout, interval=0.05, what="the outbox being empty")


@pytest.fixture
def outbox(relay_database_url: str, tmp_path: Path) -> Outbox:
    """A database and a scripted broker; `configure` it before use."""
    folder = tmp_path / "broker"
    folder.mkdir()
    return Outbox(relay_database_url, tmp_path, ScriptedBroker(folder))


def _without_wait(adoption: Mapping[str, Any]) -> Mapping[str, Any]:
    is_bridge = (adoption.get("library"), adoption.get("native_workers")) == ("table", "none")
    return {"takeover_wait": 0, **adoption} if is_bridge else adoption
