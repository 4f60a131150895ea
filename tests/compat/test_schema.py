"""A release's schema, upgraded by an ordinary role in any way, equals a new one. Users' objects keep working."""

import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from relay import migrate
from relay.database.migrations import OLDEST_SCHEMA, migrations
from release.schema_script import schema_script
from tests.compat.deployment import Deployment
from tests.compat.releases import BEFORE_KEYS, COMMITS, TREE, install, title, with_migration
from tests.harness.catalog import catalog, differences, index_order
from tests.servers.base import autocommit
from tests.servers.postgres import DEFAULT_VERSION, find_programs, new_database

KEYLESS = """
create table events (id uuid default gen_random_uuid(), type text default 'main.made', payload json default '[0]');
create trigger relay after insert on events for each row execute function relay.accept_debezium()
"""
"""From schema 22 on, the trigger refuses a new table like this one, which has no key column."""
VIEWS = """
create view pending as select * from relay.outbox;
create view failures as select d.*, c.worker from relay.dead d left join relay.claims c using (sink);
create function announce(payload json) returns uuid return relay.publish('main.made', payload);
create function order_job(args json) returns uuid return relay.enqueue('main.made', args)
"""
WRITERS_GRANTS = """
grant usage on schema relay to {0};
grant insert (sink, kind, key, payload, body, headers, message_id, run_at, max_attempts, dedupe_key)
   on relay.outbox to {0};
grant insert on events to {0}
"""
REFUSE_GRANTS = """
create function public.refuse() returns event_trigger language plpgsql as $$
begin
  if current_query() like '%$grants$%' then
    raise 'no grants today';
  end if;
end $$;
create event trigger refuse on ddl_command_start when tag in ('GRANT') execute function public.refuse()
"""


@dataclass
class Roles:
    owner: str
    writer: str
    relay: str


@pytest.fixture
def roles(database_url, relay_database_url):
    """Roles without any power. The other database has made the group roles, which the owner may not create."""
    made = Roles(*(f"{name}_{uuid4().hex[:12]}" for name in ("owner", "writer", "relay")))
    with autocommit(database_url) as conn:
        for name in vars(made).values():
            conn.execute(f"create role {name} login")
        conn.execute(f"alter database {conn.info.dbname} owner to {made.owner}")
    return made


@pytest.fixture
def released(release, database_url, roles, tmp_path):
    """A database with the schema of the release, and with objects of its users. It belongs to an ordinary role."""
    deployment = Deployment(release, make_conninfo(database_url, user=roles.owner), tmp_path)
    deployment.configure({"main": {"type": "file"}})
    deployment.must(install(min(release.schema, BEFORE_KEYS)), "migrate")
    deployment.sql(KEYLESS)
    deployment.must(release, "migrate")
    deployment.sql(VIEWS)
    deployment.sql(WRITERS_GRANTS.format(roles.writer))
    return deployment


def upgrade(deployment, how):
    if how == "command":
        deployment.must(TREE, "migrate")
    elif how == "script":
        deployment.sql(deployment.must(TREE, "migrate", "--sql", "--after", str(deployment.release.schema)).stdout)
    elif how == "shipped script":
        deployment.sql(schema_script("1.2.3"))
    else:
        with psycopg.connect(deployment.url) as conn:
            migrate(conn)


def assert_equals_a_new_one(deployment, new_url, ignored=()):
    expected = {"function keyless_tables"}
    if deployment.release.schema == 2:
        expected |= {f"{what} {name}_v1" for what in ("function", "grant") for name in ("publish", "enqueue")}
    assert differences(deployment.url, new_url) - set(ignored) == expected


def assert_users_objects_work(deployment, writer_url):
    deployment.must(TREE, "apply")
    with autocommit(writer_url) as writer:
        writer.execute("insert into events default values; select announce('[1]'), order_job('[2]')")
    assert deployment.sql("select count(*), (select count(*) from failures) from pending") == [(3, 0)]
    deployment.must(TREE, "run", "--drain")
    assert [copy["data"] for copy in deployment.in_file("main")] == ["[0]", "[1]", "[2]"]
    assert "public.events" not in deployment.run(TREE, "status", "--check").stderr


@with_migration
@pytest.mark.parametrize("how", ["command", "script", "shipped script", "python"])
def test_it_equals_a_new_one_and_the_objects_of_users_work(released, roles, relay_database_url, how):
    upgrade(released, how)
    assert_equals_a_new_one(released, relay_database_url)
    assert index_order(released.url) == index_order(relay_database_url)
    assert_users_objects_work(released, make_conninfo(released.url, user=roles.writer))


@with_migration
def test_an_ordinary_owner_keeps_the_messages_that_users_objects_wrote(release, released):
    released.must(release, "apply")
    released.sql("insert into events default values; select announce('[1]'), order_job('[2]')")
    released.must(TREE, "migrate")
    released.must(TREE, "run", "--drain")
    assert [copy["data"] for copy in released.in_file("main")] == ["[0]", "[1]", "[2]"]


@with_migration
def test_a_migration_and_its_grants_are_one_transaction(released, database_url):
    """Else an application could meet a new column or function that it may not use yet."""
    before = catalog(database_url)
    with autocommit(database_url) as superuser:
        superuser.execute(REFUSE_GRANTS)
    refused = released.run(TREE, "migrate")
    assert (refused.returncode, "no grants today" in refused.stderr) == (1, True)
    assert catalog(database_url) == before


@contextmanager
def from_schema_dump(deployment, postgres):
    """Another database, made as Rails makes its test database from structure.sql."""
    programs = find_programs(DEFAULT_VERSION)
    dump = [programs / "pg_dump", "--schema-only", "--no-privileges", "--no-owner", deployment.url]
    text = subprocess.run(dump, check=True, capture_output=True).stdout
    with new_database(postgres) as url:
        subprocess.run([programs / "psql", "-v", "ON_ERROR_STOP=1", url], input=text, check=True, capture_output=True)
        yield Deployment(deployment.release, url, deployment.folder)


@pytest.mark.parametrize("upgraded_before", [False, True])
def test_a_schema_dump_of_it_opens(released, postgres, relay_database_url, upgraded_before):
    if upgraded_before:
        released.must(TREE, "migrate")
    with from_schema_dump(released, postgres) as restored:
        assert f"version {migrations()[-1].version}" in restored.must(TREE, "migrate").stdout
        assert restored.sql("select version from relay.migrations") == [(OLDEST_SCHEMA,)]
        # A view that was read from a dump has other aliases for its constants.
        assert_equals_a_new_one(restored, relay_database_url, ignored=["relation restored"])
        assert_users_objects_work(restored, restored.url)


@with_migration
def test_a_relay_with_manual_grants_keeps_delivering(release, released, roles):
    if release.schema < 20:
        pytest.skip("its manual grants are replaced by membership in relay_worker")
    grants = released.must(release, "grants", "--sql").stdout.replace("to relay_worker", f"to {roles.relay}")
    released.sql(grants)
    released.must(TREE, "migrate")
    released.must(TREE, "apply")
    if release.schema < 43:  # Relays have always needed the tables that were added until then.
        released.sql(released.must(TREE, "grants", "--sql").stdout.replace("to relay_worker", f"to {roles.relay}"))
    released.sql("select announce('[1]'), relay.publish('main.bad', '[2]')")
    released.environment["RELAY_DATABASE_URL"] = make_conninfo(released.url, user=roles.relay)
    released.must(TREE, "run", "--drain")
    assert (len(released.in_file("main")), released.count("dead")) == (1, 1)


@pytest.mark.long
@pytest.mark.parametrize("release", [schema for schema in COMMITS if 25 <= schema < 45], indirect=True, ids=title)
def test_a_role_that_claims_with_manual_grants_gets_the_new_functions(release, released, roles):
    released.sql(released.must(release, "grants", "--sql").stdout.replace("to relay_worker", f"to {roles.relay}"))
    released.must(TREE, "migrate")
    for function in ("take_rows", "take_shards", "read_batch", "settle_delivered", "add_attempt", "store_job_failure"):
        may_call = f"select has_function_privilege('{roles.relay}', 'relay.{function}'::regproc, 'execute')"
        assert released.sql(may_call) == [(True,)], function


@pytest.mark.long
@pytest.mark.parametrize("release", [35], indirect=True, ids=title)
def test_an_upgrade_keeps_the_fillfactor_that_an_operator_chose(released):
    released.sql("alter table relay.outbox set (fillfactor = 70)")
    released.must(TREE, "migrate")
    assert "fillfactor=70" in released.sql("select reloptions from pg_class where relname = 'outbox'")[0][0]
