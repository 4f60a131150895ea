"""Who holds vacuum back: each kind of holder is made, on a real primary and a real standby."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

import psycopg
from psycopg.conninfo import make_conninfo

from relay.database.connection import Database
from relay.database.horizon import NO_STANDBY, PRIMARY, Horizon, read_horizon
from tests.servers.base import free_port, wait_until
from tests.servers.postgres import with_database
from tests.servers.standby import STANDBY_NAME, Pair

SNAPSHOT = "begin isolation level repeatable read; select 1"
WRITE = "begin; select pg_current_xact_id()"


@contextmanager
def session(url: str, name: str, sql: str) -> Iterator[psycopg.Connection]:
    with closing(psycopg.connect(url, autocommit=True, application_name=name)) as conn:
        conn.execute(sql.encode())
        yield conn


def read(primary: str, **standbys: str) -> Horizon:
    databases = {name: Database(url, brief=True) for name, url in {PRIMARY: primary, **standbys}.items()}
    try:
        return read_horizon(databases[PRIMARY], {name: databases[name] for name in standbys})
    finally:
        for database in databases.values():
            database.close()


def test_only_sessions_that_hold_this_database_are_listed_the_oldest_first(pair: Pair) -> None:
    elsewhere = with_database(pair.primary, "postgres")
    with (
        session(elsewhere, "t-snapshot elsewhere", SNAPSHOT),
        session(pair.primary, "t-no snapshot", "begin; select 1"),
        session(pair.primary, "t-reader", SNAPSHOT) as reader,
        session(elsewhere, "t-writer elsewhere", "begin") as writer,
        session(pair.primary, "t-behind the writer", "select") as behind,
    ):
        pair.advance()
        writer.execute("select pg_current_xact_id()")
        behind.execute(SNAPSHOT)
        found = [one for one in read(pair.primary).holders if str(one.application).startswith("t-")]
        assert [one.application for one in found] == ["t-reader", "t-writer elsewhere", "t-behind the writer"]
        first = found[0]
        assert (first.server, first.kind, first.pid) == (PRIMARY, "session", reader.info.backend_pid)
        assert (first.role, first.state, first.client) == ("postgres", "idle in transaction", "127.0.0.1")
        assert first.xid_age > 0
        assert first.seconds


def test_a_session_of_a_standby_is_found_there_and_as_feedback_on_the_primary(pair: Pair) -> None:
    with session(with_database(pair.standby, "postgres"), "report", SNAPSHOT):
        wanted = {(PRIMARY, "standby", STANDBY_NAME), ("replica", "session", "report")}
        wait_until(
            lambda: wanted <= {(h.server, h.kind, h.application) for h in read(pair.primary, replica=pair.standby)[0]}
        )


def test_a_prepared_transaction_and_a_slot_are_found(pair: Pair) -> None:
    def follow(slot: str) -> None:
        with session(pair.standby, "setup", f"alter system set primary_slot_name = '{slot}'") as standby:
            standby.execute("select pg_reload_conf()")

    with session(pair.primary, "setup", f"{WRITE}; prepare transaction 'forgotten'") as conn:
        conn.execute("select pg_create_physical_replication_slot('replica', true)")
        follow("replica")
        try:
            wanted = {("prepared", "forgotten", "prepared"), ("slot", "replica", "active")}
            wait_until(lambda: wanted <= {(one.kind, one.name, one.state) for one in read(pair.primary).holders})
        finally:
            conn.execute("rollback prepared 'forgotten'")
            follow("")
            wait_until(lambda: conn.execute("select pg_drop_replication_slot('replica')"))


def test_a_name_in_the_encoding_of_another_database_hides_nobody(pair: Pair) -> None:
    with session(pair.primary, "setup", "create database latin encoding 'LATIN1' template template0") as admin:
        with session(with_database(pair.primary, "latin"), "setup", "begin") as conn:
            conn.execute("select pg_current_xact_id(); prepare transaction 'müller'")
            try:
                assert "m\N{REPLACEMENT CHARACTER}ller" in [one.name for one in read(pair.primary).holders]
            finally:
                conn.execute("rollback prepared 'müller'")
        admin.execute("drop database latin with (force)")


def test_a_plain_role_sees_who_holds_but_not_since_when(pair: Pair) -> None:
    with session(pair.primary, "setup", "create role horizon_plain login"), session(pair.primary, "reader", SNAPSHOT):
        horizon = read(make_conninfo(pair.primary, user="horizon_plain"))
    (found,) = (one for one in horizon.holders if one.application == "reader")
    assert (found.role, found.seconds, found.state, horizon.sees_all) == ("postgres", None, None, False)


def test_a_standby_that_cannot_be_read_hides_no_other(pair: Pair) -> None:
    horizon = read(pair.primary, away=make_conninfo(pair.standby, port=free_port()), promoted=pair.primary)
    assert "refused" in horizon.unread["away"]
    assert horizon.unread["promoted"] == NO_STANDBY
