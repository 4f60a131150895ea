"""A primary with a streaming standby that sends feedback. Both allow prepared transactions and logical slots."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import psycopg
import pytest
from psycopg.sql import SQL, Identifier

from tests.servers.base import free_port, wait_until
from tests.servers.packages import run_quietly
from tests.servers.postgres import DEFAULT_VERSION, migrate, new_cluster, new_database, with_database

SETTINGS: dict[str, str | int] = {
    "wal_level": "logical",
    "max_prepared_transactions": 10,
    "hot_standby_feedback": "on",
    "wal_receiver_status_interval": "1s",
    "wal_retrieve_retry_interval": "100ms",
    "wal_keep_size": "1GB",
}
TEMPLATE = "relay_template"
STANDBY_NAME = "standby1"
"""The standby's `application_name` on the primary."""


@dataclass(frozen=True)
class Pair:
    """One database on both servers: its URLs, as the superuser."""

    primary: str
    standby: str
    programs: Path
    """The folder with `pg_dump` and `pg_basebackup`; version 14 has neither."""

    def advance(self) -> None:
        """Make every later snapshot of the primary newer than every earlier one, also if autovacuum writes just now."""
        with psycopg.connect(self.primary, autocommit=True) as primary:
            ((xid,),) = primary.execute("select pg_current_xact_id()::text")
            passed = "select where pg_snapshot_xmin(pg_current_snapshot()) > %s::xid8"
            wait_until(lambda: primary.execute(passed, [xid]).rowcount, what="the end of older transactions")

    @contextmanager
    def commits_waiting(self) -> Iterator[None]:
        """During a `with` block, the primary waits for a synchronous standby that is not there."""
        waits = "select from pg_stat_activity where pid = %s and wait_event = 'SyncRep'"
        with psycopg.connect(self.primary, autocommit=True) as admin, psycopg.connect(self.primary) as probe:

            def probe_waits() -> bool:
                """The setting takes effect some time after the reload."""
                probe.pgconn.consume_input()
                if not probe.pgconn.is_busy():
                    while probe.pgconn.get_result():
                        pass
                    probe.pgconn.send_query(b"select pg_logical_emit_message(true, 'probe', '')")
                return bool(admin.execute(waits, [probe.info.backend_pid]).rowcount)

            try:
                admin.execute("alter system set synchronous_standby_names = 'away'")
                admin.execute("select pg_reload_conf()")
                wait_until(probe_waits, timeout=120, what="a commit that waits")
                admin.execute("select pg_terminate_backend(%s, 100000)", [probe.info.backend_pid])
                yield
            finally:
                probe.close()
                admin.execute("alter system reset synchronous_standby_names")
                admin.execute("select pg_reload_conf()")

    def catch_up(self) -> None:
        """Wait until the standby has replayed all that the primary has committed."""
        with psycopg.connect(self.primary) as primary:
            ((written,),) = primary.execute("select pg_current_wal_flush_lsn()")
        with psycopg.connect(with_database(self.standby, "postgres"), autocommit=True) as standby:
            replayed = "select where pg_last_wal_replay_lsn() >= %s"
            wait_until(lambda: standby.execute(replayed, [written]).rowcount, timeout=120, what="the standby's replay")


@contextmanager
def new_pair(version: int = DEFAULT_VERSION, **settings: str | int) -> Iterator[Pair]:
    """Run both servers for the length of a `with` block. The standby has no slot.

    Args:
        settings: of both servers, over `SETTINGS`.
    """
    with new_cluster(version) as primary:
        standby = replace(primary, data=primary.data.with_name("standby"), port=free_port())
        run_quietly("cp", "-a", primary.data, standby.data)
        (standby.data / "standby.signal").touch()
        source = f"{primary.url()}?application_name={STANDBY_NAME}"
        with primary.run(**SETTINGS | settings), standby.run(**SETTINGS | settings, primary_conninfo=source):
            yield Pair(primary.url(), standby.url(), primary.programs)


@pytest.fixture(scope="session")
def pair_servers() -> Iterator[Callable[[int], Pair]]:
    """Gives the running pair of a version; starts it when first asked, stops it at the end."""
    pairs: dict[int, Pair] = {}
    with ExitStack() as stack:

        def servers(version: int) -> Pair:
            if version not in pairs:
                pairs[version] = stack.enter_context(new_pair(version))
                # Not by `relay_template`, which may drop its databases after these servers have stopped.
                with psycopg.connect(pairs[version].primary, autocommit=True) as conn:
                    conn.execute(SQL("create database {}").format(Identifier(TEMPLATE)))
                migrate(with_database(pairs[version].primary, TEMPLATE))
            return pairs[version]

        yield servers


@pytest.fixture
def pair(request: pytest.FixtureRequest, pair_servers: Callable[[int], Pair]) -> Iterator[Pair]:
    """A database of this test's own, with the relay's schema, on a primary and its standby. An indirect parameter
    chooses the version. Other tests use the servers afterwards: drop your slots and prepared transactions."""
    servers = pair_servers(getattr(request, "param", DEFAULT_VERSION))
    with new_database(servers.primary, TEMPLATE) as url:
        own = replace(servers, primary=url, standby=with_database(servers.standby, url.rpartition("/")[2]))
        own.catch_up()
        yield own
