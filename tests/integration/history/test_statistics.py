"""Content stays out of the planner's statistics, where an erasure cannot reach it."""

from __future__ import annotations

import re
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from tests.harness.command import Command
from tests.harness.old_schemas import old_schema
from tests.servers.postgres import every_postgres

PAGE = (Path(__file__).parents[3] / "docs/guides/erase.md").read_text(encoding="utf-8")
AS_SUPERUSER, AS_OWNER = re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL)
SECRET = "ann@example.com"
FILL = f"""
insert into relay.outbox (sink, kind, key, payload, body, headers, dedupe_key, last_error, past_errors, destination)
select 'main', 'made', s, case when n > 2 then to_json(s) end, case when n <= 2 then s::bytea end,
       jsonb_build_object('to', s), s || n, s, array[s], s
  from generate_series(1, 4) n, (values ('{SECRET}')) secret (s)
    on conflict do nothing;
insert into relay.dead (id, sink, shard, kind, key, payload, body, headers, message_id, attempts, dedupe_key, error,
                        past_errors, created_at)
select id, sink, shard, kind, key, payload, body, headers, message_id, 1, dedupe_key, key, past_errors, now()
  from relay.outbox
    on conflict do nothing;
insert into relay.stuck_keys (sink, key_hash, key, upto, reason, destination)
select sink, id, key, id, key, key from relay.outbox
    on conflict do nothing;
select relay.make_history_table('day' || (select count(*) from relay.history_batches),
                                (now() at time zone 'UTC')::date);
insert into relay.history_batches (sink, claimed_at, worker, bytes, ids, message_ids, kinds, keys, payloads, bodies,
                                   headers, max_attempts, created_ats, transactions, destinations, failures)
select 'day' || (select count(*) from relay.history_batches), now(), 'w', 1, array[id], array[message_id], array[kind],
       array[key], array[payload], array[body], array[headers], '{{1}}', array[created_at], '{{1}}', array[key], headers
  from relay.outbox;
insert into relay.holds (key, reason, until) select key, key, now() from relay.outbox;
analyze relay.outbox, relay.dead, relay.stuck_keys, relay.holds, relay.history_batches;
do $$ declare day regclass; begin
  for day in select inhrelid from pg_inherits where inhparent = 'relay.history_batches'::regclass loop
    execute format('analyze %s', day);
  end loop;
end $$
"""
"""Each run makes another table of the history."""


def copies(conn):
    """The columns whose statistics have the secret, as text or as bytes."""
    found = "select tablename, attname from pg_stats s where schemaname = 'relay' and s::text ~ %s"
    return set(conn.execute(found, [f"{SECRET}|{SECRET.encode().hex()}"]))


@pytest.fixture
def owner(database_url):
    """The URL for an owner of the database who is no superuser."""
    with psycopg.connect(database_url, autocommit=True) as admin:
        role = f"owner_{admin.info.dbname}"
        admin.execute(f"create role {role} login")
        admin.execute(f"alter database {admin.info.dbname} owner to {role}")
        yield make_conninfo(database_url, user=role)
        admin.execute(f"reassign owned by {role} to current_user")
        admin.execute(f"drop owned by {role}")
        admin.execute(f"drop role {role}")


@every_postgres
@pytest.mark.parametrize("by", ["owner", pytest.param("superuser", marks=pytest.mark.long)])
def test_an_upgrade_removes_content_and_later_tables_get_none(database_url, owner, tmp_path, by):
    url = owner if by == "owner" else database_url
    relay = Command(url, tmp_path)
    with psycopg.connect(url, autocommit=True) as conn, psycopg.connect(database_url, autocommit=True) as admin:
        conn.execute(old_schema(25))
        conn.execute(FILL)
        assert {("outbox", "key"), ("dead", "body"), ("history_batches", "headers")} <= copies(admin)
        relay("migrate")
        is_left = by == "owner" and conn.info.server_version < 180_000
        assert ("pg_stats" in relay.run("erase", "--key", SECRET, "--dry-run").stderr) == is_left
        if is_left:
            conn.execute("update relay.outbox set key = 'another'")
            conn.execute(AS_OWNER)
            assert ("outbox", "key") not in copies(admin)
            conn.execute("delete from relay.outbox")
            admin.execute(AS_SUPERUSER)
        assert copies(admin) == set()
        conn.execute(FILL)
        assert copies(admin) == set()
        assert (
            admin.execute("select from pg_stats where tablename ~ '^history_[0-9]' and attname = 'sink'").rowcount == 2
        )
