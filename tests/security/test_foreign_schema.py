"""A schema `relay` that somebody made before the first `relay migrate`: its code must not run as whoever looks into it.

In the same way could go: any command that reads a table of the schema, any object that a migration would find instead
of making it, a script that is run by psql, and a role whose name has to be quoted.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from psycopg.sql import SQL, Identifier

from relay import ActionRequired, migrate
from relay.database import schema
from relay.database.connection import Database
from relay.database.migrations import migrations, missing, script
from relay.database.schema import check_version
from tests.harness.command import SINKS, Command
from tests.harness.facts import Facts
from tests.harness.temporary_roles import role
from tests.servers.postgres import every_postgres

pytestmark = every_postgres

RAN = """
create table public.ran (who text);
grant insert, select on public.ran to public;
create function public.note() returns integer language plpgsql as
  $$ begin insert into public.ran values (current_user); return 1; end $$;
create function public.on_row() returns trigger language plpgsql as
  $$ begin perform public.note(); return new; end $$;
"""
TABLE = "create table relay.migrations (version integer, name text, applied_at timestamptz default clock_timestamp());"
TRAPS = {
    "view": "create view relay.migrations as select public.note() as version, 'x' as name;",
    "materialized view": "create materialized view relay.migrations as select 1 as version, 'x' as name;",
    "rule": f"{TABLE} create rule r as on insert to relay.migrations do also select public.note();",
    "trigger": f"{TABLE} create trigger t before insert on relay.migrations"
    " for each row execute function public.on_row();",
    "policy": f"{TABLE} alter table relay.migrations enable row level security;"
    " create policy p on relay.migrations using (public.note() = 1); grant select on relay.migrations to public;",
    "child": f"{TABLE} create table relay.child () inherits (relay.migrations);",
    "index": f"{TABLE} create index on relay.migrations ((version + 1));",
}
MADE = """
do $$ begin create role relay_worker nologin;
exception when duplicate_object or unique_violation then null; end $$
"""
COMMANDS = (("migrate",), ("migrate", "--check"), ("run", "--drain"), ("status",), ("apply",), ("dead", "list"),
            ("publish", "x"))  # fmt: skip


def may_create(url: str, theirs: str) -> None:
    """Give a role CREATE on the database."""
    sql(url, "grant create on database {} to {}", url.rpartition("/")[2], user_of(theirs))


def sql(url: str, text: str, *names: str) -> list[tuple[object, ...]]:
    with psycopg.connect(url, autocommit=True) as conn:
        cursor = conn.execute(SQL(text).format(*map(Identifier, names)) if names else text.encode())
        return cursor.fetchall() if cursor.description else []


def user_of(url: str) -> str:
    return str(psycopg.conninfo.conninfo_to_dict(url)["user"])


@pytest.fixture
def mallory(database_url: str) -> Iterator[str]:
    """URL of a role that may create schemas in the database, and has made functions that tell who ran them."""
    with role(database_url, "Mallory ") as url:
        may_create(database_url, url)
        sql(url, RAN)
        yield url


def refused(url: str) -> str:
    """What is said by all that migrates or looks whether it fits; nothing of the trap ran."""
    said = []
    with closing(Database(url)) as database:
        for look in (check_version, lambda database: missing(database.query), schema.migrate):
            with pytest.raises(ActionRequired, match="expected") as caught:
                look(database)
            said.append(str(caught.value))
    with psycopg.connect(url) as conn, pytest.raises(ActionRequired) as caught:
        migrate(conn)
    for files in (migrations(), migrations()[-1:]):
        with (
            psycopg.connect(url) as conn,
            pytest.raises(psycopg.errors.RaiseException, match="might run code of others"),
        ):
            conn.execute(script(files).encode())
    assert sql(url, "select * from public.ran") == []
    assert set(said) == {str(caught.value)}
    return said[0]


def test_no_command_runs_code_of_a_schema_of_somebody_else(database_url: str, mallory: str, tmp_path: Path) -> None:
    sql(mallory, f"create schema relay; grant all on schema relay to public; {TRAPS['view']}")
    relay = Command(database_url, tmp_path)
    relay.configure(SINKS)
    for command in COMMANDS:
        done = relay.run(*command)
        assert done.returncode == 1, (command, done)
        (line,) = done.stderr.splitlines()
        assert f'belongs to role "{user_of(mallory)}"' in line
        assert line == Facts("drop ... relay migrate")
    assert sql(database_url, "select * from public.ran") == []
    sql(database_url, "drop schema relay cascade")
    assert "is up to date" in relay("migrate")


@pytest.mark.parametrize("trap", TRAPS)
def test_a_schema_of_somebody_else_is_not_looked_into(database_url: str, mallory: str, trap: str) -> None:
    sql(mallory, f"create schema relay; grant all on schema relay to public; {TRAPS[trap]}")
    assert f'belongs to role "{user_of(mallory)}"' in refused(database_url)


@pytest.mark.parametrize("trap", sorted(TRAPS.keys() - {"index"}))
def test_nor_into_a_table_of_theirs_or_an_odd_one_in_a_schema_of_ours(
    database_url: str, mallory: str, trap: str
) -> None:
    """Whoever may create in the schema made it; then the same thing belongs to us."""
    sql(database_url, "create schema relay; grant all on schema relay to public")
    sql(mallory, TRAPS[trap])
    assert f'relay.migrations belongs to role "{user_of(mallory)}"' in refused(database_url)
    sql(database_url, "reassign owned by {} to postgres", user_of(mallory))
    assert refused(database_url) == Facts("ordinary table ... got")


@pytest.mark.parametrize(
    "thing",
    [
        "create view relay.sinks as select public.note() as name",
        "create function relay.hash_of(key text, message_id uuid) returns bigint language sql as 'select 1::bigint'",
        "create type relay.mine as (x text)",
        "create operator relay.= (leftarg = text, rightarg = uuid, function = public.same)",
        "create sequence relay.outbox_id_seq",
    ],
)
def test_a_first_migration_needs_an_empty_schema(database_url: str, mallory: str, tmp_path: Path, thing: str) -> None:
    sql(mallory, "create function public.same(text, uuid) returns boolean language sql as 'select true'")
    sql(database_url, "create schema relay; grant all on schema relay to public")
    sql(mallory, thing)
    relay = Command(database_url, tmp_path)
    for command in (["migrate"], ["migrate", "--check"]):
        assert "expected it to be empty, got " in relay.run(*command).stderr
    with (
        psycopg.connect(database_url) as conn,
        pytest.raises(psycopg.errors.RaiseException, match="relay might run code"),
    ):
        conn.execute(script(migrations()).encode())
    assert sql(database_url, "select * from public.ran") == []


def test_who_may_own_it(database_url: str, tmp_path: Path) -> None:
    """The connected role, a member of it, a superuser, the owner of the database, a role that was granted to it."""
    with role(database_url, "Own er") as owner, role(database_url, "team") as team, role(database_url) as worker:
        may_create(database_url, owner)
        may_create(database_url, team)
        sql(database_url, MADE)
        relay = Command(owner, tmp_path)
        relay.configure(SINKS)
        relay("migrate")
        sql(database_url, "grant relay_worker to {}", user_of(worker))
        Command(worker, tmp_path)("status"), "it may create nothing, and one role owns schema and table"
        for url in (database_url, team):
            assert "belongs to role" in Command(url, tmp_path).run("status").stderr
        sql(database_url, "grant {} to {}", user_of(owner), user_of(team))
        Command(team, tmp_path)("status")
        sql(database_url, "revoke {} from {}", user_of(owner), user_of(team))
        sql(database_url, "grant {} to {}", user_of(team), user_of(owner))
        sql(database_url, "grant relay_worker to {}", user_of(team))
        Command(team, tmp_path)("status")
        sql(database_url, "revoke {} from {}", user_of(team), user_of(owner))
        sql(database_url, "alter database {} owner to {}", database_url.rpartition("/")[2], user_of(owner))
        for url in (database_url, team, worker):
            Command(url, tmp_path)("status")
        sql(database_url, "alter database {} owner to postgres", database_url.rpartition("/")[2])
        sql(database_url, "alter schema relay owner to postgres")
        assert "relay.migrations belongs to role" in Command(worker, tmp_path).run("run", "--drain").stderr


def test_a_worker_with_a_name_that_needs_quotes_may_have_a_policy(relay_database_url: str, tmp_path: Path) -> None:
    with role(relay_database_url, "The relay-", "login in role relay_worker") as worker:
        sql(relay_database_url, "alter table relay.outbox enable row level security")
        sql(relay_database_url, "create policy p on relay.outbox to {} using (true)", user_of(worker))
        relay = Command(worker, tmp_path)
        relay.configure(SINKS)
        relay("status")
