-- Claims: how a worker takes messages. Run by relay/claims/. The other half is settle.sql.
--
-- The functions relay.take_rows and relay.take_shards do the work; functions/take.sql explains them. claim_rows and claim_shards
-- first settle the claim with the token `ended`, unless that is null.

-- name: first_arguments
%(token)s, %(sink)s, %(worker)s, %(lease)s::float8, %(messages)s::integer, %(bytes)s::bigint, %(without_data)s, %(stop_if_prioritized)s,
%(server)s::timestamptz, %(since)s::bigint, %(older_xids)s::bigint[], %(returned_after)s::bigint

-- name: claim_rows
select * from relay.take_rows({claims/claims/first_arguments}, %(after)s::bigint, %(chosen)s::tid[], settled => ({claims/settle/settle_delivered}))

-- name: claim_shards
select *
  from relay.take_shards({claims/claims/first_arguments}, %(stuck_since)s::bigint, %(watermarks)s, %(watermarks_of)s::float8,
                         %(max_shards)s::integer, %(skip_shards)s::smallint[], %(shared_claims)s::uuid[], %(skip_keys)s::jsonb,
                         %(skip_ids)s::bigint[], settled => ({claims/settle/settle_delivered}))

-- name: claim_given_shards
select *
  from relay.take_shards({claims/claims/first_arguments}, %(stuck_since)s::bigint, %(watermarks)s, %(watermarks_of)s::float8,
                         shared_claims => %(shared_claims)s::uuid[], skip_keys => %(skip_keys)s::jsonb, skip_ids => %(skip_ids)s::bigint[],
                         only_shards => %(shards)s::smallint[], max_ids => %(max_ids)s, max_id_by_key => %(max_id_by_key)s::jsonb,
                         only_max_ids => %(only_max_ids)s)

-- name: claim_rows_regrouped
-- As claim_rows, if the settled messages are parts of claims. See settle_delivered_regrouped in settle.sql.
{claims/settle/regrouping}
{claims/claims/claim_rows} where (table regrouped)

-- name: claim_shards_regrouped
{claims/settle/regrouping}
{claims/claims/claim_shards} where (table regrouped)

-- name: open_xids
-- The inputs for the next scan bound: the server's start time, the transactions that created open claims, the running transactions, and the
-- snapshot's xmax.
select pg_postmaster_start_time()::text,
       array(select c.created_xid from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) c),
       array(select pg_snapshot_xip(pg_current_snapshot())::text::bigint), pg_snapshot_xmax(pg_current_snapshot())::text::bigint

-- name: returned_after
(select r.id
   from relay.returned_after(%(sink)s, %(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[], %(returned_after)s::bigint) r)

-- name: first_returned
-- The id before the sink's first returned message; null if it has none.
select min((select o.id - 1
              from relay.outbox o
             where o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.due_at is not null and o.id > bound.after
             order by o.id
             limit 1))
  from (select {claims/claims/returned_after} as after offset 0) bound
 cross join generate_series(0, (select greatest(max(s.shards) - 1, 0) from relay.sinks s where s.name = %(sink)s)) as slice (shard)
 where bound.after < 9223372036854775807

-- name: first_stuck_keys
select k.created_xid from relay.first_stuck_keys(%(sink)s, %(server)s::timestamptz, %(stuck_since)s::bigint, %(older_xids)s::bigint[]) k

-- name: sink_bounds
-- As open_xids, with the id before the first returned message and the transaction of the oldest stuck key, all from one snapshot.
select xids.*, coalesce(({claims/claims/first_returned}), 9223372036854775807), (select min(k.created_xid) from ({claims/claims/first_stuck_keys}) k)
  from ({claims/claims/open_xids}) xids (server, claims, running, next_xid)

-- name: last_id
-- The last allocated message id, committed or not, and the server's start time.
select coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0), date_part('epoch', pg_postmaster_start_time())

-- name: writers
-- Open transactions that have written to these tables or locked rows of them. The table lock is taken before an id is drawn,
-- and released after the commit is visible. A prepared transaction has no pid.
select virtualtransaction, pid
  from pg_locks
 where locktype = 'relation' and mode in ('RowExclusiveLock', 'RowShareLock') and granted
   and database = (select oid from pg_database where datname = current_database())
   and relation = any(%(tables)s::text[]::regclass[]::oid[])

-- name: running_xids
-- The running transactions. One that is not older than all finished transactions is missing.
select pg_snapshot_xip(pg_current_snapshot())::text::bigint

-- name: writer_xids
-- As `writers`, with each one's transaction id instead of its pid. The id is null unless running_xids lists it.
with running as materialized (
  select l.virtualtransaction, xid::text::bigint
    from pg_snapshot_xip(pg_current_snapshot()) as xid
    join pg_locks l on l.transactionid = xid::xid and l.mode = 'ExclusiveLock' and l.granted
)
select w.virtualtransaction, running.xid
  from ({claims/claims/writers}) w
  left join running using (virtualtransaction)

-- name: watermarks
-- Each shard's new watermark: the id before its first ready message, and no higher than `highest`.
select least((select o.id - 1
                from relay.outbox o
               where o.sink = %(sink)s and o.shard = slice.ordinal - 1 and o.run_at is null and o.id > slice.watermark
               order by o.id
               limit 1),
             %(highest)s)
  from unnest(%(watermarks)s::bigint[]) with ordinality as slice (watermark, ordinal)
 order by slice.ordinal

-- name: registered_workers
-- The number of the sink's workers in all relays that can deliver it.
select coalesce(sum((r.sinks -> %(sink)s ->> 'workers')::integer), 0)
  from relay.relays r
 where case when r.sinks ? %(sink)s and r.sinks -> %(sink)s ->> 'waits' is null and not r.circuits ? %(sink)s then {process/process/is_live} end

-- name: lock_claims
-- A transaction that uses the outbox before it writes a claim must begin with this table lock: see lock_tables in
-- database/migrate.sql. Unlike LOCK TABLE, a query can be part of another statement, which saves a round trip.
select from relay.claims where false for key share

-- name: lock_shards
-- Lock shards until the transaction ends, as relay.take_shards does. The start time identifies the server.
select shard, pg_try_advisory_xact_lock(hashtext('relay shard of ' || %(sink)s), shard) as is_locked,
       date_part('epoch', pg_postmaster_start_time())
  from unnest(%(shards)s::integer[]) as shard
 where not exists ({claims/claims/lock_claims})

-- name: read_head
-- The kind, the key's size and the key of a message that was claimed without its data. A key that is too long is left out.
select o.kind, coalesce(octet_length(o.key), 0), case when octet_length(o.key) <= %(longest)s then o.key end
  from relay.outbox o
 where o.sink = %(sink)s and o.shard = %(shard)s and o.run_at is null and o.id = %(id)s
 limit 1

-- name: read_size
-- The size in bytes of a message that was claimed without its data, as the client would receive it. This equals `Row.size`.
select coalesce(octet_length(o.body), octet_length(o.payload::text)) + coalesce(octet_length(o.headers::text), 0)
       + coalesce(octet_length(o.key), 0)
  from relay.outbox o
 where o.sink = %(sink)s and o.shard = %(shard)s and o.run_at is null and o.id = %(id)s
 limit 1

-- name: read_message
-- The data of a message that was claimed without it.
select o.payload, o.body, o.headers, o.key
  from relay.outbox o
 where o.sink = %(sink)s and o.shard = %(shard)s and o.run_at is null and o.id = %(id)s
 limit 1

-- name: ledger_name
-- The name of the ledger, in which a settle records deliveries. No row if no cut-over runs.
select c.ledger::text from relay.cutovers c where c.finished_at is null limit 1

-- name: extend_claims
-- Renew leases, and return each token with whether it was renewed. A missing token means that the claim is lost. A locked claim is being
-- settled or reaped, and is skipped so that it does not delay the other renewals.
with renewed as (
  update relay.claims
     set locked_until = statement_timestamp() + make_interval(secs => %(lease)s)
   where ctid = any(array(select ctid from relay.claims where token = any(%(tokens)s) for update skip locked))
  returning token
)
select c.token, exists (select from renewed r where r.token = c.token)
  from relay.claims c
 where c.token = any(%(tokens)s)

-- name: narrow_to_keys
-- Let other workers claim the shards of these claims, except for the claimed keys. The marker is a suffix of the worker's name, which relays
-- of schema 50 also write and read.
update relay.claims c
   set worker = c.worker || ' (keys only)'
 where c.ctid = any(array(select ctid from relay.claims where token = any(%(tokens)s) for update skip locked))
returning c.token

-- name: narrowed_claims
-- The messages in other workers' claims that narrow_to_keys has marked, or that have no key and are `age` seconds old. A count of 0 stands
-- for messages that wait for a stuck key. A claim never gains messages, so the result stays complete. A null id means that the message was
-- deleted, so its key is unknown.
select message.token, message.id, message.key
  from (select c.token, o.id, o.key, c.is_marked, bool_or(o.key is not null) over (partition by c.token) as has_keys
          from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) open_claim
         cross join lateral (select c.*, c.worker ~ ' [(]keys only[)]$' as is_marked from relay.claims c
                              where c.token = open_claim.token
                             offset 0) c
         cross join lateral unnest(c.ids, array(select s.shard from unnest(c.shards, c.counts) as s (shard, messages)
                                                 cross join generate_series(1, s.messages))) as claimed (id, shard)
          left join lateral (
               select o.id, o.key from relay.outbox o
                where o.sink = %(sink)s and o.shard = claimed.shard and o.run_at is null and o.id = claimed.id
                limit 1) o on true
         where open_claim.sink = %(sink)s collate "C" and open_claim.token <> all(%(own)s::uuid[])
           and (c.is_marked or 0 <> all (c.counts) and c.claimed_at <= clock_timestamp() - make_interval(secs => %(age)s))) message
 where message.is_marked or not message.has_keys

-- name: shares
-- The priority and fairness group of these claimed messages. Messages that have neither are omitted.
select o.id, coalesce(o.priority, 'normal'), coalesce(o.fair_group, 0)
  from relay.outbox o
 where o.ctid = any(%(ctids)s) and num_nonnulls(o.priority, o.fair_group) > 0
