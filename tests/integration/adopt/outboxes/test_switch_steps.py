"""`relay compare --switch-steps` in unusual databases. `test_debezium.py` follows the steps with a real connector."""

import pytest

from tests.harness.command import Command
from tests.servers.base import autocommit
from tests.servers.postgres import new_cluster, new_database

TABLES = """
    create table "Out%box" (id int, aggregateid text, type text, "it's" jsonb) partition by list (id);
    create table part partition of "Out%box" default;
    create table orders (id int)
"""
STEPS = ("compare", "Out%box", "--switch-steps", "--column", "payload=it's")
SLOT = "select pg_create_logical_replication_slot(%s, 'pgoutput')"
PUBLISHED = "select tablename from pg_publication_tables where pubname = %s and schemaname = 'public' order by 1"


@pytest.fixture(scope="module")
def logical_postgres():
    with new_cluster() as cluster, cluster.run(wal_level="logical"):
        yield cluster.url()


@pytest.fixture
def site(logical_postgres, tmp_path):
    with new_database(logical_postgres) as url, autocommit(url) as conn:
        relay = Command(url, tmp_path)
        relay.configure('[sinks.events]\ntype = "kafka"\nclient."bootstrap.servers" = "127.0.0.1:1"')
        conn.execute(TABLES)
        yield relay, conn
        conn.execute("select pg_drop_replication_slot(slot_name) from pg_replication_slots")


@pytest.mark.one_case
@pytest.mark.parametrize(
    "tables", ["tables in schema public", "table part, orders", "all tables with (publish_via_partition_root)"]
)
def test_a_shared_publication_stays_as_it_is_and_the_copy_keeps_the_other_tables(site, tables):
    relay, conn = site
    relay("migrate")
    conn.execute(f'create publication "Shared" for {tables}')
    for slot in ("one", "two"):
        conn.execute(SLOT, [slot])
    before, done = conn.execute(PUBLISHED, ["Shared"]).fetchall(), relay.run(*STEPS)
    assert (done.returncode, "--slot" in done.stderr) == (2, True)
    steps = {one["code"]: one["sql"] for one in relay.json(*STEPS, "--slot", "one")["steps"]}
    assert "drop_original" not in steps
    assert steps["switch"].splitlines()[2] in relay(*STEPS, "--slot", "one")
    conn.execute(steps["copy_publication"])
    assert conn.execute(steps["is_copy_usable"]).fetchall() == [(False,)]
    write = """insert into "Out%box" values (1, 'a', 'Paid', '{}'); insert into orders values (1)"""
    for text in (write, steps["switch"], write):
        conn.execute(text)
    assert [conn.execute(one).fetchone() for one in steps["count_unsent"].split(";")[:3]][1] == (1,)
    assert conn.execute("select count(*) from relay.outbox").fetchone() == (1,)
    assert [conn.execute(PUBLISHED, [one]).fetchall() for one in ("Shared", "relay_one")] == [before, [("orders",)]]


def test_no_steps_are_printed_where_they_could_be_wrong(site):
    relay, conn = site
    conn.execute(SLOT, ["one"])
    for change, code, words in (
        ("create publication other for table orders", 1, "no replication slot"),
        ("create publication some_rows for table part where (id > 0)", 1, "some_rows"),
        ("create publication everything for all tables", 2, "--publication"),
    ):
        conn.execute(change)
        done = relay.run(*STEPS)
        assert (done.returncode, done.stdout, words in done.stderr) == (code, "", True), done.stderr
    assert "Out%box" in relay.run("compare", "part", "--switch-steps").stderr


def test_a_trigger_that_would_fail_every_insert_is_not_printed(site):
    relay, conn = site
    conn.execute("create table outbox (id uuid, aggregate_id text, event_type text, payload jsonb)")
    conn.execute("create publication events for table outbox")
    conn.execute(SLOT, ["one"])
    command, columns = (
        ("compare", "outbox", "--switch-steps"),
        ("--column=key=aggregate_id", "--column=kind=event_type"),
    )
    for wrong in ((), columns[:1], (*columns, "--column=body=payload")):
        done = relay.run(*command, *wrong)
        assert (done.returncode, done.stdout, "--column" in done.stderr) == (2, "", True)
    steps = {step["code"]: step for step in relay.json(*command, *columns)["steps"]}
    assert "heartbeat.interval.ms=1000" in steps["configure"]["properties"]
    relay("migrate")
    conn.execute(steps["switch"]["sql"])
    conn.execute("insert into outbox values (gen_random_uuid(), '7', 'Paid', '{}')")
    assert conn.execute("select kind, key from relay.outbox").fetchall() == [("Paid", "7")]
