"""Lopsided outboxes, with the sinks of `tests/harness/walk.py`: `rows` is unordered, and `keys` has 16 shards."""

from typing import NamedTuple

SETTINGS = """
do $$ begin execute format('alter database %I set max_parallel_workers = 0', current_database()); end $$;
alter table relay.outbox set (autovacuum_enabled = off);
alter table relay.dead set (autovacuum_enabled = off);
alter table relay.stuck_keys set (autovacuum_enabled = off);
alter table relay.audit set (autovacuum_enabled = off);
"""
LATER = "now() + interval '1 day' + abs(hashint4(n) % 86400) * interval '1 s'"
"""Times that are not in the order of the rows."""


class Bulk(NamedTuple):
    """Pending messages. Each field is SQL, in which `n` is the message's number."""

    sink: str = "'rows'"
    key: str = "'bulk ' || n"
    run_at: str = "null"
    destination: str = "null"

    def __str__(self):
        return f"""
        insert into relay.outbox (sink, shard, kind, key, payload, run_at, destination)
        select sink, case when sink = 'keys' then relay.shard_of(key, null, 16) else 0 end, 'bulk', key,
               to_json(repeat('x', 100)), run_at, destination
          from (select {self.sink}::text, {self.key}, ({self.run_at})::timestamptz, ({self.destination})::text
                  from generate_series(1, {{messages}}) n) bulk (sink, key, run_at, destination);
        """


KEYS_WAIT = """
insert into relay.stuck_keys (sink, key_hash, key, key_digest, upto, retry_at)
select sink, relay.hash_of(key, null), key, sha256(key::bytea), min(id) - 1,
       case when min(id) % 2 = 0 then now() + interval '1 day' end
  from relay.outbox where sink = 'keys' and run_at = 'infinity' group by sink, key;
"""
UNAVAILABLE = """
insert into relay.destinations (sink, destination, reason, failures, retry_at)
values ('rows', 'gone', 'no such topic', 5, now() + interval '1 day');
"""
FINISHED = """
insert into relay.dead (id, sink, shard, kind, key, payload, message_id, attempts, error, created_at)
select nextval('relay.outbox_id_seq'), 'keys', 0, 'bulk', 'bulk ' || n, to_json(repeat('x', 100)), gen_random_uuid(),
       20, 'refused', now()
  from generate_series(1, {messages}) n;
set local session_replication_role = origin;  -- A trigger puts each batch into its day's table.
insert into relay.history_batches (sink, claimed_at, worker, bytes, ids, message_ids, kinds, keys, payloads, bodies,
                                   headers, max_attempts, created_ats, transactions, destinations, positions)
select 'keys', now(), 'a worker', 0, array_agg(nextval('relay.outbox_id_seq')), array_agg(gen_random_uuid()),
       array_agg('bulk'::text), array_agg('bulk ' || n), array_agg('1'::json), array_agg(null::bytea),
       array_agg(null::jsonb), array_agg(null::integer), array_agg(now()), array_agg(null::xid),
       array_agg(null::text), array_agg(null::text)
  from generate_series(1, {messages}) n
 group by n / 3;
insert into relay.audit (os_user, host, run, command, filter, changed)
select 'a', 'b', gen_random_uuid(), 'c', jsonb_build_object(), 1 from generate_series(1, {messages});
"""
KEYS, EITHER = "'keys'", "case when n % 2 = 0 then 'rows' else 'keys' end"
SHAPES = {
    "a single sink": str(Bulk(run_at=f"case when n % 2 = 0 then {LATER} end")),
    "all scheduled": str(Bulk(KEYS, run_at=LATER)),
    "all due": str(Bulk(KEYS)),
    "all parked": f"""{Bulk(EITHER, run_at="'infinity'", destination="case when n % 2 = 0 then 'gone' end")}"""
    + KEYS_WAIT
    + UNAVAILABLE,
    "one hot key": str(Bulk(KEYS, "'hot'")),
    "one hot key that waits": str(Bulk(KEYS, "'hot'", "'infinity'")) + KEYS_WAIT,
    "all dead or delivered": FINISHED,
}


def fill(conn, shape, messages, *, analyzed):
    """Write the messages of a shape. Nothing is vacuumed, as under a long transaction."""
    conn.execute(SETTINGS)
    conn.execute("select relay.keep_history()")
    with conn.transaction():
        conn.execute("set local session_replication_role = replica")
        conn.execute(SHAPES[shape].format(messages=messages).encode())
    if analyzed:
        conn.execute("analyze relay.outbox, relay.dead, relay.stuck_keys, relay.history_batches, relay.audit")


def create_indexes_by_name(conn):
    """Give the indexes the order of a restored dump. Without statistics, the planner often takes the newest."""
    indexes = conn.execute(
        "select i.indexrelid::regclass::text, pg_get_indexdef(i.indexrelid) from pg_index i where not i.indisprimary"
        " and i.indrelid = any('{relay.outbox,relay.stuck_keys,relay.dead}'::regclass[]) order by 1"
    ).fetchall()
    for name, definition in indexes:
        conn.execute(f"drop index {name}; {definition}".encode())
