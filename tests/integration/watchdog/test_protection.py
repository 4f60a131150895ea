"""What the watchdog never ends, although a rule matches it: real backups, senders, autovacuum, mighty roles."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest

from relay.basics.statements import statement
from relay.database.horizon import holders
from tests.integration.watchdog.conftest import AT_ONCE, Scene, every_catalog, is_alive, outcomes, pid_of
from tests.servers.base import wait_until
from tests.servers.postgres import DEFAULT_VERSION, find_programs
from tests.servers.standby import STANDBY_NAME

BACKUP_ROLE = "role may take backups"
LOOKS_LIKE, BELONGS = "looks like a backup", "may belong to a backup"

GATED_TABLE = """
create schema shop; grant usage on schema shop to public;
create table shop.orders as select 1 as n; grant select on shop.orders to public;
alter table shop.orders enable row level security;
create policy gate on shop.orders using (pg_advisory_xact_lock_shared(1) is not null);
"""
"""Its readers wait while the test has the advisory lock."""


@contextmanager
def program(scene: Scene, name: str, *args: str) -> Iterator[None]:
    """Run it during a `with` block. It must succeed afterwards."""
    own = scene.pair.programs / name
    argv = [str(own if own.exists() else find_programs(DEFAULT_VERSION) / name), *args]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            yield
            _, errors = process.communicate(timeout=100)
            assert process.returncode == 0, errors
        finally:
            process.kill()


def pids(scene: Scene, condition: str) -> list[int]:
    """Of the sessions that meet a condition, as soon as there is one."""
    found: list[int] = []
    query = f"select pid from pg_stat_activity where {condition}".encode()

    def look() -> list[int]:
        found.extend(pid for (pid,) in scene.admin.execute(query))
        return found

    wait_until(look, timeout=90, what=condition)
    return found


@every_catalog
def test_roles_with_more_rights_are_spared(scene: Scene) -> None:
    start = "pg_start_backup" if scene.admin.info.server_version < 150000 else "pg_backup_start"
    group, mighty = scene.role("group"), scene.role("mighty", "createrole bypassrls")
    roles = {
        "chief": ("superuser", "superuser"),
        "deputy": (f"noinherit in role {scene.name('chief')}", "superuser"),
        "heir": (f"noinherit in role {mighty}", "role has more rights: BYPASSRLS, CREATEROLE"),
        "creator": ("createdb", "role has more rights: CREATEDB"),
        "reader": ("in role pg_read_all_data", "role has more rights: pg_read_all_data"),
        "cdc": ("replication", BACKUP_ROLE),
        "snapshots": ("", BACKUP_ROLE),
        "elsewhere": ("", BACKUP_ROLE),
        "listed": ("", "role is in watchdog.spare"),
        "member": (f"in role {group}, pg_read_all_stats", "ended"),
        "owner": ("", "ended"),
    }
    for role, (options, _) in roles.items():
        scene.role(role, options)
    scene.admin.execute(f"alter database {scene.admin.info.dbname} owner to {scene.name('owner')}".encode())
    scene.admin.execute(f"grant execute on function {start} to {scene.name('snapshots')}".encode())
    scene.session("postgres", f"grant execute on function {start} to {scene.name('elsewhere')}", dbname="postgres")
    sessions = {role: scene.session(role) for role in roles}
    sessions["snapshots"].execute(f"select {start}('test', true{', false' * (start == 'pg_start_backup')})".encode())
    # What counts is who logged in.
    sessions["chief"].execute(f"set session authorization {scene.name('app')}".encode())
    wanted = {pid_of(sessions[role]): outcome for role, (_, outcome) in roles.items()}

    assert outcomes(scene.watchdog(spare=["listed_*"])) == wanted
    assert [role for role, session in sessions.items() if not is_alive(session)] == ["member", "owner"]

    scene.admin.execute(f"alter role {scene.name('dog')} createdb".encode())
    assert outcomes(scene.watchdog(AT_ONCE | {"role": "creator_*"})) == {pid_of(sessions["creator"]): "ended"}
    # A superuser could end them all: PostgreSQL protects nobody from it.
    outcomes(scene.watchdog(role="postgres"))
    alive = [role for role, session in sessions.items() if is_alive(session)]
    assert alive == ["chief", "deputy", "cdc", "snapshots", "elsewhere"]


@every_catalog
def test_pg_dump_is_spared_under_any_name(scene: Scene, tmp_path: Path) -> None:
    scene.admin.execute(GATED_TABLE)
    gate = scene.session("postgres", "select")
    watchdog, renamed = scene.watchdog(), scene.url("app", application_name="nightly")
    parallel = ("--jobs=2", "--format=directory", f"--file={tmp_path / 'dump'}")
    row_gate = ("select pg_advisory_lock(1)", "select pg_advisory_unlock(1)")
    for (close, reopen), args, wanted in [
        (row_gate, [scene.url("app")], {LOOKS_LIKE}),
        (row_gate, ["--inserts", "--data-only", renamed], {LOOKS_LIKE}),
        (row_gate, ["--inserts", *parallel, renamed], {LOOKS_LIKE, BELONGS}),
        (("begin; lock shop.orders", "commit"), [renamed], {LOOKS_LIKE, "superuser"}),
    ]:
        gate.execute(close.encode())
        with program(scene, "pg_dump", "--schema=shop", "--enable-row-security", *args):
            (waiting,) = pids(scene, "wait_event_type = 'Lock' and datname = current_database()")
            found = outcomes(watchdog)
            assert waiting in found
            assert set(found.values()) == wanted
            gate.execute(reopen.encode())
        pids(scene, f"not exists (select from pg_stat_activity where usename = '{scene.name('app')}')")


def test_a_session_can_pose_as_a_backup_but_protects_no_other_role_and_no_older_snapshot(scene: Scene) -> None:
    scene.role("other")
    older = scene.session()
    scene.pair.advance()
    poser, other = scene.session(application_name="pg_dump"), scene.session("other")
    wanted = {pid_of(older): "ended", pid_of(poser): LOOKS_LIKE, pid_of(other): "ended"}
    assert outcomes(scene.watchdog()) == wanted


def test_an_export_by_copy_is_spared(scene: Scene) -> None:
    scene.admin.execute(f"{GATED_TABLE} select pg_advisory_lock(1)".encode())
    with program(scene, "psql", "-X", "-c", "copy shop.orders to stdout", scene.url("app")):
        (waiting,) = pids(scene, "wait_event_type = 'Lock' and datname = current_database()")
        assert outcomes(scene.watchdog()) == {waiting: LOOKS_LIKE}
        scene.admin.execute("select pg_advisory_unlock(1)")


def test_replication_senders_and_pg_basebackup_are_spared(scene: Scene) -> None:
    logical = scene.session("postgres", replication="database")
    everything = scene.watchdog(AT_ONCE | {"database": "*"}, role="postgres")
    # It stops when its pipe is full.
    with program(scene, "pg_basebackup", "-d", scene.pair.primary, "-D-", "-Ft", "-Xnone", "-cfast"):
        (backup,) = pids(scene, "pid in (select pid from pg_stat_progress_basebackup)")
        assert pid_of(logical) in [one.pid for one in holders(scene.database())]
        assert outcomes(everything) == {}, "PostgreSQL shows no transaction of a sender, so none is over a limit"
        for pid in (backup, pid_of(logical), *pids(scene, f"application_name = '{STANDBY_NAME}'")):
            assert scene.database().query(statement("watchdog/watchdog/protection"), {"pid": pid}) == [
                ("replication sender",)
            ]


def test_a_commit_that_waits_for_a_synchronous_standby_is_spared(scene: Scene) -> None:
    writer = scene.session(sql="begin; insert into relay.outbox (kind, payload) values ('made', '{}')")
    with scene.pair.commits_waiting():
        writer.pgconn.send_query(b"commit")
        pids(scene, f"pid = {pid_of(writer)} and wait_event = 'SyncRep'")
        assert outcomes(scene.watchdog()) == {pid_of(writer): "commit waits for a standby"}


@pytest.fixture
def eager_autovacuum(scene: Scene) -> Iterator[None]:
    scene.admin.execute("alter system set autovacuum_naptime = 1")
    scene.admin.execute("select pg_reload_conf()")
    yield
    with psycopg.connect(scene.pair.primary, autocommit=True) as admin:
        admin.execute("alter system reset autovacuum_naptime")
        admin.execute("select pg_reload_conf()")


@pytest.mark.usefixtures("eager_autovacuum")
def test_autovacuum_is_spared(scene: Scene) -> None:
    """ANALYZE holds a snapshot. It computes the expression of the index, and waits there."""
    scene.admin.execute(
        """
        create function gate(n int) returns int immutable language plpgsql
            as $$ begin perform pg_advisory_xact_lock_shared(1); return n; end $$;
        create table slow (n int);
        create index on slow (gate(n));
        select pg_advisory_lock(1);
        insert into slow select generate_series(1, 100);
        """
    )
    scene.admin.execute("select pg_stat_force_next_flush()")
    (worker,) = pids(scene, "backend_type = 'autovacuum worker' and wait_event = 'advisory'")
    look = scene.watchdog(role="postgres").check()
    assert (worker, "spared", "autovacuum worker") in [(late.session.pid, *rest) for late, *rest in look.decisions]
