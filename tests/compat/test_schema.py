"""The SQL objects of a release stay, with their grants, and its schema opens from a dump."""

import subprocess
from contextlib import contextmanager

import psycopg
import pytest

from relay import migrate
from relay.database.migrations import migrations
from tests.compat.deployment import Deployment
from tests.compat.releases import TREE, with_migration
from tests.servers.postgres import DEFAULT_VERSION, find_programs, new_database

OBJECTS = """
with tables as (select * from pg_class where relnamespace = 'relay'::regnamespace),
     functions as (select * from pg_proc where pronamespace = 'relay'::regnamespace)
select format('column %s.%s %s', t.relname, a.attname, format_type(a.atttypid, a.atttypmod))
  from tables t join pg_attribute a on a.attrelid = t.oid
 where a.attnum > 0 and not a.attisdropped and t.relkind in ('r', 'p', 'v')
 union all
-- Each call that works: with all arguments, and without any number of those that have a default.
select format('function %s(%s) returns %s', f.proname,
              (select string_agg(concat_ws(' ', f.proargnames[n], f.proargtypes[n - 1]::regtype), ', ' order by n)
                 from generate_series(1, given) n),
              pg_get_function_result(f.oid))
  from functions f cross join generate_series(f.pronargs - f.pronargdefaults, f.pronargs::int) given
 union all
select format('grant %s on %s to %s', g.privilege_type, granted.name, coalesce(r.rolname, 'public'))
  from (select relname::text, relacl from tables
         union all
        select t.relname || '.' || a.attname, a.attacl from tables t join pg_attribute a on a.attrelid = t.oid
         union all
        select proname, coalesce(proacl, acldefault('f', proowner)) from functions) granted (name, acl)
 cross join aclexplode(granted.acl) g left join pg_roles r on r.oid = g.grantee
 where r.rolname is distinct from current_user
"""
MACHINERY = """
select pg_get_indexdef(indexrelid) from pg_index i join pg_class t on t.oid = i.indrelid
 where t.relnamespace = 'relay'::regnamespace
 union all
select pg_get_triggerdef(g.oid) from pg_trigger g join pg_class t on t.oid = g.tgrelid
 where t.relnamespace = 'relay'::regnamespace and not g.tgisinternal
 union all
select pg_get_functiondef(oid) from pg_proc where pronamespace = 'relay'::regnamespace
"""
TAKEN_BY_20 = {
    # The trigger function of claim_token, which nobody could call.
    "function unclaim() returns trigger",
    "grant EXECUTE on unclaim to public",
    # It told every role how many messages are written. An upgrade grants it to the roles that write.
    "grant USAGE on outbox_id_seq to public",
}
REFUSE_GRANTS = """
create function public.refuse() returns event_trigger language plpgsql as $$
begin
  if current_query() like '%$grants$%' and to_regprocedure('relay.schema_version()') is not null then
    raise 'no grants today';
  end if;
end $$;
create event trigger refuse on ddl_command_start when tag in ('GRANT') execute function public.refuse()
"""


@pytest.fixture
def released(release, database_url, tmp_path):
    """A database with the schema of the release."""
    deployment = Deployment(release, database_url, tmp_path)
    deployment.configure({"main": {"type": "file"}})
    deployment.must(release, "migrate")
    return deployment


def lines(url, query):
    with psycopg.connect(url) as conn:
        return {line for (line,) in conn.execute(query.encode())}


@with_migration
@pytest.mark.parametrize("how", ["command", "script", "python"])
def test_every_object_stays_and_the_schema_equals_a_new_one(release, released, relay_database_url, how):
    before = lines(released.url, OBJECTS)
    if how == "command":
        released.must(TREE, "migrate")
    elif how == "script":
        released.sql(released.must(TREE, "migrate", "--sql", "--after", str(release.schema)).stdout)
    else:
        with psycopg.connect(released.url) as conn:
            migrate(conn)
    assert len(before) > 100
    assert before - lines(released.url, OBJECTS) == (TAKEN_BY_20 if release.schema == 2 else set())
    for query in (OBJECTS, MACHINERY):
        assert {line for line in lines(released.url, query) if "_v1" not in line} == lines(relay_database_url, query)


@with_migration
def test_a_migration_and_its_grants_are_one_transaction(release, released):
    """Else an application could meet a new column or function that it may not use yet."""
    if release.schema == migrations()[-1].version:
        pytest.skip("no migration follows it")
    before = lines(released.url, OBJECTS)
    released.sql(REFUSE_GRANTS)
    refused = released.run(TREE, "migrate")
    assert (refused.returncode, "no grants today" in refused.stderr) == (1, True)
    assert lines(released.url, OBJECTS) == before


@contextmanager
def from_schema_dump(deployment, postgres):
    """Another database, made as Rails makes its test database from structure.sql."""
    programs = find_programs(DEFAULT_VERSION)
    dump = [programs / "pg_dump", "--schema-only", "--no-privileges", "--no-owner", "--no-comments", deployment.url]
    text = subprocess.run(dump, check=True, capture_output=True).stdout
    with new_database(postgres) as url:
        subprocess.run([programs / "psql", "-v", "ON_ERROR_STOP=1", url], input=text, check=True, capture_output=True)
        yield Deployment(deployment.release, url, deployment.folder)


@pytest.mark.parametrize("upgraded_before", [False, True])
@pytest.mark.one_case
def test_a_schema_dump_of_it_opens(released, postgres, upgraded_before):
    if upgraded_before:
        released.must(TREE, "migrate")
    with from_schema_dump(released, postgres) as restored:
        assert f"version {migrations()[-1].version}" in restored.must(TREE, "migrate").stdout
        restored.must(TREE, "apply")
        restored.sql("select relay.publish('main.made', '[1]')")
        restored.must(TREE, "run", "--drain")
        assert [copy["data"] for copy in restored.in_file("main")] == ["[1]"]
        assert restored.sql("select array_agg(version order by version) from relay.migrations") == [
            (list(range(1, 21)),)
        ]


def test_the_release_delivers_messages_with_a_priority_and_a_group(release, released):
    if release.schema == 2:
        pytest.skip("it does not start on a later schema")
    released.must(TREE, "migrate")
    released.must(TREE, "apply")
    released.sql("update relay.sinks set fair_by = '{key}'")
    for number, priority in enumerate(("low", "normal", "urgent")):
        released.sql(f"select relay.publish_with_priority('main.made', '[{number}]', '{priority}', key => '{number}')")
    assert released.sql("select count(distinct fair_group) from relay.outbox") == [(3,)]
    released.must(release, "apply")
    released.must(release, "run", "--drain")
    assert [copy["data"] for copy in released.in_file("main")] == ["[0]", "[1]", "[2]"]


def test_a_role_that_claims_with_grants_of_its_own_keeps_claiming(release, released):
    if release.schema < 25:
        pytest.skip("its claims call no function that it could be granted")
    role = f"own_{released.url.rpartition('_')[2]}"
    functions = "relay.claimed_since, relay.claim_rows" if release.schema >= 35 else "relay.claimed_since"
    functions += ", relay.take_rows" if release.schema >= 45 else ""
    released.sql(f"create role {role}; grant execute on function {functions} to {role}")
    released.must(TREE, "migrate")
    may_call = f"select has_function_privilege('{role}', 'relay.take_rows'::regproc, 'execute')"
    assert released.sql(may_call) == [(True,)]


@with_migration
def test_a_role_that_settles_with_grants_of_its_own_keeps_settling(release, released):
    if release.schema < 40:
        pytest.skip("it may lack the function that stores failures")
    role = f"settler_{released.url.rpartition('_')[2]}"
    functions = "relay.remember, relay.store_failure"
    if release.schema >= 42:
        functions += ", relay.add_attempt, relay.store_job_failure"
    released.sql(f"create role {role}; grant execute on function {functions} to {role}")
    released.must(TREE, "migrate")
    for function in ("add_attempt", "store_job_failure"):
        may_call = f"select has_function_privilege('{role}', 'relay.{function}'::regproc, 'execute')"
        assert released.sql(may_call) == [(True,)]


@pytest.mark.parametrize("chosen", [[], ["fillfactor=70"]], ids=["ours", "theirs"])
def test_an_upgrade_fills_the_outboxs_pages_unless_an_operator_chose_otherwise(released, chosen):
    for option in chosen:
        released.sql(f"alter table relay.outbox set ({option})")
    released.must(TREE, "migrate")
    options = lines(released.url, "select unnest(reloptions) from pg_class where oid = 'relay.outbox'::regclass")
    assert [option for option in options if option.startswith("fillfactor")] == chosen
    assert "vacuum_truncate=off" in options
