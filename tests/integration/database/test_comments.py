"""Each index and trigger of the outbox has a comment that names its feature, however the schema came about."""

import re
from contextlib import closing

import psycopg
import pytest

import relay
from relay.admin import replication
from relay.database import concurrent, migrations, schema
from relay.database.connection import Database
from release.schema_script import schema_script
from tests.harness.old_schemas import old_schema

FILES = migrations.migrations()
COMMENTS = """
select indexrelid::regclass::text, obj_description(indexrelid, 'pg_class') from pg_index
 where indrelid = 'relay.outbox'::regclass
 union all
select tgname, obj_description(oid, 'pg_trigger') from pg_trigger where tgrelid = 'relay.outbox'::regclass
"""


@pytest.fixture
def database(database_url):
    with closing(Database(database_url)) as one:
        yield one


def install(database, version):
    database.connection().execute(old_schema(version), prepare=False)


def assert_all_name_a_feature(database, among="relay.outbox_jobs"):
    comments = dict(database.query(COMMENTS))
    assert {among, "route_1_match"} <= comments.keys()
    lacking = [name for name, text in comments.items() if not re.match(r"[A-Z][^:]+: \w", text or "")]
    assert lacking == [], "add these to sql/database/comments.sql"


@pytest.mark.parametrize("installed", [0, 25, 37])
@pytest.mark.parametrize("how", ["command", "python", "shipped script", "script and then builds"])
@pytest.mark.one_case
def test_after_an_install_or_upgrade(database, database_url, installed, how):
    """The last way is that of Django's migrations."""
    install(database, installed)
    with psycopg.connect(database_url, autocommit=how != "python") as conn:
        if how == "command":
            schema.migrate(database)
        elif how == "python":
            relay.migrate(conn)
        elif how == "shipped script":
            conn.execute(schema_script("1.2.3").encode())
        else:
            conn.execute(migrations.script(FILES[installed:], concurrently=True).encode())
            concurrent.finish(conn, query_on_new_connection=None)
    assert_all_name_a_feature(database)


def test_after_changes_at_run_time(relay_database_url):
    with closing(Database(relay_database_url)) as database:
        replication.prepare(database, print)
        database.run("insert into relay.sinks (name, shards) values ('recompiles', 4)")
        database.connection().execute("reindex table concurrently relay.outbox")
        assert_all_name_a_feature(database, among="relay.outbox_replication")


def test_lost_comments_come_back_and_no_writer_waits(relay_database_url):
    write = "set lock_timeout = '5s'; select relay.publish('kind', '{}')"
    with psycopg.connect(relay_database_url) as owner, psycopg.connect(relay_database_url) as writer:
        before = dict(owner.execute(COMMENTS).fetchall())
        owner.execute("comment on index relay.outbox_ready is null; comment on index relay.outbox_jobs is 'ours'")
        owner.execute("comment on trigger route_1_match on relay.outbox is null; set lock_timeout = '5s'")
        owner.commit()
        writer.execute(write)
        owner.execute(migrations.comments())
        writer.commit()
        writer.execute(write)
        assert dict(owner.execute(COMMENTS).fetchall()) == before | {"relay.outbox_jobs": "ours"}
