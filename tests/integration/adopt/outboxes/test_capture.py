"""The capture trigger under its second name, and the plan's advice on it."""

import psycopg
import pytest

from tests.harness.database_moves import clusters, execute
from tests.harness.facts import Facts
from tests.harness.source_states import states
from tests.servers.base import autocommit, wait_until
from tests.servers.postgres import every_postgres, migrate

ID = "id uuid primary key default gen_random_uuid()"
EVENT = "topic text, aggregate_id text, payload jsonb, created_at timestamptz default now()"
SENT = "published_at timestamptz"
TRIGGER = "create trigger relay after insert on outbox for each row execute function relay.{}"
CAPTURE = TRIGGER.format("capture('kind=topic', 'key=aggregate_id')")
THREE = "insert into {} (topic, aggregate_id, payload) select 't', 'k', to_jsonb(n) from generate_series(1, 3) n"


@pytest.mark.parametrize("name", ["capture", "accept_debezium"])
def test_both_names_take_neutral_arguments_and_are_watched(shop, name):
    trigger = TRIGGER.format(f"{name}('kind=topic', 'key=k', 'payload=data', 'headers=meta', 'header=tenant')")
    columns = "topic text, k text, data json, meta text, tenant text, internal_note text default 'secret'"
    shop.create(f"create table outbox ({ID}, {columns}); {trigger}")
    for meta in ('{"a": "b"}', None, "[]", "no JSON", "[1]"):
        shop.conn.execute("insert into outbox values (default, 't', 'k', '1', %s)", [meta])
    assert shop.messages("headers") == [{"a": "b"}, None, None, {"meta": "no JSON"}, {"meta": "[1]"}]
    assert set(shop.messages("message_id, kind, key, payload")) == set(
        shop.sql("select id, topic, k, data from outbox")
    )
    for change, state in (
        ("delete from relay.outbox", "feeding"),
        ("alter table outbox rename meta to other", "stopped"),
        ("alter table outbox rename other to meta", "feeding"),
        ("alter table outbox rename tenant to other", "stopped"),
        ("alter table outbox rename other to tenant", "feeding"),
        ("alter table outbox alter data type oid using 1", "stopped"),
        ("drop trigger relay on outbox", "stopped"),
    ):
        shop.sql(change)
        assert states(shop.owner.run)[1] == {"public.outbox": state}, change


@every_postgres
@pytest.mark.parametrize(
    ("table", "columns", "waiting"),
    [
        ("outbox", "published_at timestamp, next_retry_at timestamptz", "published_at is null"),
        ("outbox", "is_sent boolean default false, lock_version int default 0", "not is_sent"),
        ("outbox", "status text default 'new' check (status in ('new', 'sent')), headers json", "status = 'new'"),
        ('"It\'s 5% $$ {of} an Outbox"', "note text", "true"),
    ],
)
def test_the_plans_sql_captures_new_rows_and_hides_them_from_the_poller(shop, table, columns, waiting):
    shop.create(f"create table {table} ({ID}, {EVENT}, {columns}); grant relay_writer to {shop.roles['app']}")
    capture = shop.plan()[0]["capture"]
    printed = shop.owner("adopt", "plan")
    assert all(line in printed for line in [*capture["sql"].splitlines(), *capture["cautions"]])
    for step, left in (("sql", 0), ("rollback", 3)):
        shop.sql(capture[step])
        assert shop.app.execute(THREE.format(table).encode()).rowcount == 3
        assert shop.messages("kind, key, payload") == [("t", "k", n) for n in (1, 2, 3)]
        assert shop.value(f"select count(*) from {table} where {waiting}") == left


def test_the_plan_says_where_the_trigger_is_needless_or_does_not_fit(shop):
    shop.create(f"""
        create table outbox ({ID}, {EVENT}, {SENT}); {CAPTURE};
        create table counted_outbox ({ID}, {EVENT}, {SENT}, seq int generated always as identity, send_at timestamptz);
        create table blocks_outbox (id bigint primary key, {EVENT}, {SENT});
        create table delayed_outbox ({ID}, {EVENT}, {SENT}, available_at timestamptz);
        create table cancelled_outbox ({ID}, {EVENT}, {SENT}, cancelled_at timestamptz);
        create table large_outbox ({ID}, {EVENT.replace("jsonb", "oid")}, {SENT});
        create table dated_outbox (id uuid, {EVENT}, {SENT}) partition by range (published_at);
    """)
    plans = {one["name"].removesuffix("_outbox"): one for one in shop.owner.json("adopt", "plan")["plans"]}
    assert {name: one["capture"] and one["capture"]["obstacles"] for name, one in plans.items()} == {
        "outbox": None,
        "counted": None,
        "blocks": [],
        "delayed": [Facts("available_at")],
        "cancelled": [Facts("cancelled_at")],
        "large": [Facts("body")],
        "dated": [Facts("partition")],
    }
    assert plans["outbox"]["warning"] == Facts("capture trigger")
    assert 'order = ["seq"]' in plans["counted"]["configuration"]
    assert 'order = ["created_at", "id"]' in plans["blocks"]["configuration"]


def test_the_plan_names_the_headers_that_the_trigger_cannot_write(shop):
    shop.create(f"create table outbox ({ID}, {EVENT}, {SENT}, event_type text, queue_name text, trace_id text)")
    assert " ".join(shop.plan()[0]["capture"]["cautions"]) == Facts("{header.queue} ... headers setting")
    assert [one for one in shop.plan()[0]["capture"]["arguments"] if "header" in one] == ["header=trace_id"]


def test_a_replica_session_is_told_why_it_cannot_write_a_message(shop):
    shop.sql(f"create table outbox ({ID}, {EVENT}); {CAPTURE}; set session_replication_role = replica")
    shop.sql(f"{THREE.format('outbox')}; alter table outbox enable always trigger relay")
    for write in (
        "select relay.publish('a', '1')",
        "select relay.enqueue('a', '[]', dedupe_key => 'a', sink => 'main')",
        "insert into relay.outbox (kind, payload) values ('a', '1')",
        THREE.format("outbox"),
    ):
        with pytest.raises(psycopg.errors.NotNullViolation, match="session_replication_role"):
            shop.sql(write)
    shop.sql("reset session_replication_role")
    assert shop.messages() == []


@pytest.mark.long
def test_a_subscriber_publishes_with_the_remedy_and_copies_the_outbox_unchanged():
    with clusters() as (old, new), autocommit(new.url()) as conn:
        for url in (old.url(), new.url()):
            migrate(url)
            execute(url, "create table orders (id int primary key)")
        conn.execute("""
            create function paid() returns trigger language plpgsql as $$
              begin perform relay.publish('paid', to_json(new.id), sink => 'own'); return null; end $$;
            create trigger paid after insert on orders for each row execute function paid();
            alter table orders enable always trigger paid;
            alter function paid() set session_replication_role = origin
        """)
        execute(old.url(), "create publication everything for table orders, relay.outbox")
        execute(new.url(), f"create subscription copy connection '{old.url()}' publication everything")
        wait_until(
            lambda: not conn.execute("select from pg_subscription_rel where srsubstate <> 'r'").rowcount, timeout=60
        )
        execute(
            old.url(), "insert into orders select generate_series(1, 10); select relay.publish('a', '1', sink => 'a,b')"
        )
        counts = "select sink, count(*) from relay.outbox group by 1 order by 1"
        wait_until(lambda: conn.execute(counts).fetchall() == [("a", 1), ("b", 1), ("own", 10)], timeout=60)
        execute(new.url(), "drop subscription copy")


@pytest.mark.parametrize("command", [("erase", "--key", "k"), ("empty",)])
def test_erase_and_empty_name_the_source_tables_that_they_leave_alone(shop, command):
    assert shop.owner.json(*command, "--yes")["source_tables"] == []
    shop.create(f"""
        create table outbox ({ID}, {EVENT}); {CAPTURE}; create table jobs ({ID}, {EVENT}); {THREE.format("jobs")};
        create table "Other" ();
        insert into relay.source_tables (name, adoption) values ('public.Other', 'a'), ('public.dropped', 'b')
    """)
    shop.describe('kind = "topic"')
    tables = ["public.Other", "public.jobs", "public.outbox"]
    assert shop.owner.json(*command, "--dry-run")["source_tables"] == tables
    done = shop.owner.run(*command, "--yes")
    assert (done.returncode, done.stderr) == (0, Facts(" ... ".join(tables)))
    assert shop.value("select count(*) from jobs") == 3
