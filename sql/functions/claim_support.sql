-- Helper functions and triggers for the claim functions in take.sql.
--
-- A message is "ready" if its run_at is null. Workers read ready messages in id order, and remember how far they have read. A "returned"
-- message has become ready under an id that workers may have passed, for example for a retry. Its due_at is set, and returned_xid holds the
-- transaction that made it ready.
--
-- Several functions take a scan bound, which lets them skip dead index entries. They read only the rows of transactions from `since` on,
-- and of the older transactions listed in `earlier`. The bound is valid only on the server whose start time is `server`.
--
-- CREATE OR REPLACE cannot rename an argument, so callers use clearer names: `ctids` for `places`, and `older_xids` for `earlier`.

create or replace function relay.open_claims(server timestamptz, since bigint, earlier bigint[])
returns table (token uuid, sink text, shards smallint[], ids bigint[], locked_until timestamptz, created_xid bigint)
language sql stable parallel restricted
begin atomic
  select c.token, c.sink collate "C", c.shards, c.ids, c.locked_until, c.created_xid
    from relay.claims c
   where c.created_xid >= case when server = pg_postmaster_start_time() then since else 0 end
  union all
  select c.token, c.sink collate "C", c.shards, c.ids, c.locked_until, c.created_xid
    from relay.claims c
   where server = pg_postmaster_start_time() and c.created_xid = any(earlier);
end;
comment on function relay.open_claims is
  'The claims of transactions from "since" on, and of the "earlier" ones. All claims, unless "server" is this server''s start time.';

-- Updates `after`, the id just before the first returned message in an earlier snapshot. The scan bound describes that snapshot, so only
-- messages that have returned since then are read. If there are 1000 or more, the result is 0, because searching from the start is then
-- cheaper.
-- The condition repeats the predicate of the index outbox_newly_returned. With a plain "run_at is null", the planner might scan the whole
-- of another index.
create or replace function relay.returned_after(sink text, server timestamptz, since bigint, earlier bigint[], after bigint)
returns table (id bigint)
language sql stable parallel restricted
begin atomic
  select case when server = pg_postmaster_start_time() and count(*) < 1000 then least(after, min(unseen.id) - 1) else 0 end
    from (select o.id from relay.outbox o
           where after > 0 and (o.run_at is null and o.returned_xid is not null) is true
             and o.sink collate "C" = returned_after.sink and o.returned_xid >= since
           union all
          select found.id
            from unnest(earlier) as running (xid)
           cross join lateral (select o.id from relay.outbox o
                                where (o.run_at is null and o.returned_xid is not null) is true
                                  and o.sink collate "C" = returned_after.sink and o.returned_xid = running.xid
                               offset 0) found
           where after > 0
           limit 1000) unseen;
end;
comment on function relay.returned_after is
  'A lower bound for finding returned messages: no message of the sink up to this id has become ready again.';

create or replace function relay.first_stuck_keys(sink text, server timestamptz, since bigint, earlier bigint[])
returns table (created_xid bigint)
language sql stable parallel restricted
begin atomic
  (select coalesce(k.created_xid, 0) from relay.stuck_keys k
    where k.sink collate "C" = first_stuck_keys.sink
      and coalesce(k.created_xid, 0) >= case when server = pg_postmaster_start_time() then first_stuck_keys.since else 0 end
    order by 1
    limit 1)
  union all
  select running.xid
    from unnest(earlier) as running (xid)
   where running.xid < since
     and (select true from relay.stuck_keys k
           where k.sink collate "C" = first_stuck_keys.sink and coalesce(k.created_xid, 0) = running.xid limit 1);
end;
comment on function relay.first_stuck_keys is
  'The transaction ids of some of the sink''s stuck keys, including the oldest. Returns no row if no key is stuck.';

-- A transaction can miss a concurrent claim that has not committed yet. It therefore calls this function after locking its rows: by then,
-- any previous holder of those locks has either committed its claim or claimed nothing.
-- The check needs a snapshot that is newer than the locks. A volatile function gets a new snapshot, but only at READ COMMITTED.
create or replace function relay.newly_claimed(sink text, known uuid[]) returns bigint[]
language plpgsql volatile set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    raise exception using errcode = 'active_sql_transaction',
      message = format('relay.newly_claimed: expected isolation level read committed, got %s',
                       current_setting('transaction_isolation'));
  end if;
  return array(select unnest(c.ids) from relay.claims c where c.sink = $1 and c.token <> all($2));
end
$$;
comment on function relay.newly_claimed is
  'The ids of the sink''s currently claimed messages, excluding the claims whose tokens are in "known".';

create or replace function relay.is_claimed(sink text, id bigint) returns boolean
language sql stable
return exists (select from relay.claims c where c.sink = is_claimed.sink and is_claimed.id = any(c.ids));
comment on function relay.is_claimed is 'Whether a message is claimed. Takes no lock, so the result can be out of date immediately.';

-- The generated column relay.routes.kind_like has the same expression, and sinks/basics/patterns.py has the rule for Python.
create or replace function relay.like_of(pattern text) returns text
language sql immutable parallel safe
return replace(replace(replace(replace(replace(pattern, E'\\', E'\\\\'), '%', E'\\%'), '_', E'\\_'), '*', '%'), '?', '_');
comment on function relay.like_of is 'Convert a pattern of kinds, with the wildcards * and ?, to a LIKE pattern.';

-- Headers are compared as jsonb: the text of a hostile value can be longer than the server allows.
create or replace function relay.matches(kind text, key text, headers jsonb,
                              kind_like text, wanted_key text, header text, header_values jsonb[]) returns boolean
language sql immutable parallel safe
return (kind_like is null or kind like kind_like)
   and (wanted_key is null or key = wanted_key)
   and (header is null or headers -> header = any(header_values));
comment on function relay.matches is 'Whether a message fits a filter; null or false if it does not.';

create or replace function relay.hold_of(sink text, kind text, key text, headers jsonb) returns bigint
language plpgsql stable
set search_path = pg_catalog, pg_temp set enable_seqscan = off set plan_cache_mode = force_generic_plan set jit = off
as $$
#variable_conflict use_column
declare
  v_hashes constant bigint[] := array[0, hashtextextended($2, 0), hashtextextended($3, 0)]
                                || array(select jsonb_hash_extended(h.value, 0) from jsonb_each($4) h);
begin
  return (
    select h.id
      from (select * from relay.holds
             where case when key is not null then hashtextextended(key, 0)
                        when cardinality(header_values) <= 2 then jsonb_hash_extended(header_values[1], 0)
                        when kind !~ '[*?]' then hashtextextended(kind, 0)
                        else 0 end = any(v_hashes)
             union all
            select * from relay.holds where jsonb_hash_extended(header_values[2], 0) = any(v_hashes)
            offset 0) h
     where h.until > statement_timestamp() and coalesce(h.sink, $1) = $1
       and relay.matches($2, $3, $4, relay.like_of(h.kind), h.key, h.header, h.header_values)
     limit 1);
end
$$;
comment on function relay.hold_of is 'A hold in force that matches a message, found by index; null = there is none.';

-- Claims call this function to limit a batch's size, so it is cheap rather than exact: it may include the payload's length header. The
-- limit `message_bytes` is checked against `Row.size`, which is exact.
create or replace function relay.size_of(key text, payload json, body bytea, headers jsonb, stored boolean) returns bigint
language sql stable parallel safe
return case when stored then coalesce(octet_length(body), pg_column_size(payload))::bigint + coalesce(pg_column_size(headers), 0)
            else coalesce(octet_length(body), case when pg_column_compression(payload) is null then pg_column_size(payload)
                                                   else octet_length(payload::text) end)::bigint
                 + coalesce(octet_length(headers::text), 0) end
       + coalesce(octet_length(key), 0);
comment on function relay.size_of is
  'The size of a message in bytes. If "stored" is true, returns the stored size, which needs no decompression.';

-- Workers remember up to which id they have read each priority and group. A message whose priority or group changes must be marked as
-- returned, or a later message of its key could overtake it. This is an AFTER trigger, because a BEFORE trigger would make every update of
-- the table lock its rows first.
create or replace function relay.mark_returned() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  update relay.outbox o set due_at = o.created_at
   where o.sink = new.sink and o.shard = new.shard and o.id = new.id and o.run_at is null and o.due_at is null;
  return null;
end
$$;
comment on function relay.mark_returned is 'Sets due_at of a ready message whose priority or group was changed by hand.';

-- Claims find returned messages by returned_xid. This trigger sets that column for updates that omit it, such as manual updates.
create or replace function relay.stamp_returned() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
begin
  update relay.outbox o set due_at = coalesce(o.due_at, o.created_at), returned_xid = pg_current_xact_id()::text::bigint
   where o.sink = new.sink and o.shard = new.shard and o.id = new.id and o.run_at is null;
  return null;
end
$$;
comment on function relay.stamp_returned is 'Sets returned_xid, and due_at if that is missing, of a message that has become ready.';
