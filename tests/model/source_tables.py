"""Worlds in which some messages enter through a table with the capture trigger, or through an adopted table.

One adopted table takes the SQL path, except for its unusual rows. All tables keep their rows. This checks the way from
there into the outbox, and the other invariants check the rest.
"""

import json

import psycopg

from tests.crash.brokers import section
from tests.harness.sql_path import IS_SQL_PATH, PYTHON_IDS, mixed_ids

PART = "source tables"
SHARE = 0.4
"""The fraction of the messages that are written to a source table."""
INSTALL = """
create table public.model_captured (id uuid primary key default gen_random_uuid(), kind text, key text, payload json);
create trigger relay after insert on public.model_captured
   for each row execute function relay.capture('kind=kind', 'key=key');
create table public.model_adopted (id bigserial primary key, kind text, key text, payload json, sent_at timestamptz);
create trigger relay_wake after insert on public.model_adopted execute function relay.wake_adoption();
-- Old rows without a partial index make full scans slow, so that the movers use their floors.
insert into public.model_adopted (sent_at) select now() from generate_series(1, 50000);
create table public.model_in_sql (like public.model_adopted including all, in_sql boolean);
create trigger relay_wake after insert on public.model_in_sql execute function relay.wake_adoption();
insert into public.model_in_sql select * from public.model_adopted;
grant select, update (sent_at) on public.model_adopted to relay_worker;
grant select, update (sent_at, in_sql) on public.model_in_sql to relay_worker;
"""
_KEYS = {
    "library": "table", "native_workers": "none", "kind": "kind", "key": "key", "ahead": 200, "empty": ["sent_at"],
    "takeover_wait": 0,
}  # fmt: skip
_SQL_PATH = {"message_id": mixed_ids(every=100), "done": {"sent_at": "now()", "in_sql": IS_SQL_PATH}}
ADOPTION = (
    section("adopted", **_KEYS, table="model_adopted", message_id=PYTHON_IDS, done={"sent_at": "now()"})
    + section("in_sql", **_KEYS, table="model_in_sql", **_SQL_PATH)
).replace("[sinks.", "[adopt.")
LEFT = "".join(
    f" + (select count(*) from public.model_{table} where sent_at is null and id > 50000)"
    for table in ("adopted", "in_sql")
)
WRITTEN = """
select (payload ->> 0)::bigint, kind, key from public.model_captured
 union all
select (payload ->> 0)::bigint, kind, key from public.model_adopted where kind is not null and sent_at is not null
 union all
select (payload ->> 0)::bigint, kind, key from public.model_in_sql where kind is not null and sent_at is not null
 order by 1
"""
UNUSED_PATH = "select from public.model_in_sql having count(in_sql) > 100 and not bool_or(in_sql)"


def install(url):
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(INSTALL)


def write(conn, chance, plan, number, kind, key, what):
    """Each table has keys of its own, because no order is promised between two ways in."""
    table = chance.choice(("captured", "adopted", "in_sql"))
    key = key and f"{table}-{key}"
    if table != "captured" and any(step.name == "apply" for step in plan.steps):
        kind = "all"  # That step removes other routes, and a row without a route has no place in the order.
    insert = f"insert into public.model_{table} (kind, key, payload) values (%s, %s, %s)"
    conn.execute(insert.encode(), [kind, key, json.dumps([number, key or "", *what])])


def wrong(world, sink, committed):
    """Yield each invariant with the rows for a sink that have not entered the outbox, or not in their key's order."""
    assert not world.sql(UNUSED_PATH), "no row has taken the SQL path"
    rows = [(number, key) for number, kind, key in world.sql(WRITTEN) if kind in ("all", f"to.{sink.name}")]
    yield "lost", {number for number, _ in rows} - committed.ids.keys()
    last, overtaking = {}, set()
    for number, key in rows:
        if key and sink.ordered and number in committed.ids and number not in committed.unordered:
            if committed.ids[number] < last.get(key, 0):
                overtaking.add(number)
            last[key] = committed.ids[number]
    yield "out of order", overtaking
