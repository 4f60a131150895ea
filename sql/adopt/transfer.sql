-- One transaction of an adoption: jobs are taken from a library's table and written to the outbox.

-- name: begin
-- Takes the cut-over's lock in shared mode; a change of share waits for it, so no batch uses the old share afterwards. The lock
-- timeout is short, because others would queue behind a waiting relay. Time formats are fixed, so that the library's triggers do
-- not depend on the settings of the role or the database. relay.moving keeps the trigger that reserves jobs out of the way.
select pg_try_advisory_xact_lock_shared(hashtext('relay cutover of ' || %(adoption)s), 0) as is_free,
       set_config('relay.moving', 'on', true),
       set_config('lock_timeout', '200ms', true), set_config('TimeZone', 'UTC', true), set_config('DateStyle', 'ISO', true),
       set_config('IntervalStyle', 'postgres', true), set_config('extra_float_digits', '1', true),
       -- The jobs' locks need not outlast a write to disk. If a crash loses this commit, the jobs are in their table again and
       -- none was sent: a claim comes later in the WAL, and waits for the disk.
       set_config('synchronous_commit', 'off', true),
       -- Through a pooler the session has no such limit, and a frozen relay would keep its locks.
       case when current_setting('idle_in_transaction_session_timeout') = '0'
            then set_config('idle_in_transaction_session_timeout', '30s', true) end

-- name: waiting
-- Returns the number of the adoption's waiting messages, the sink's pause reason, and the state of the cut-over. Ready, claimed,
-- parked and retrying messages count; scheduled ones do not. Each scan reads at most 10 times `most` rows; if other messages fill
-- that, the result is `most`, so no more jobs move. Null: the sink has not been applied.
with given as materialized (
  select array(select s.name from relay.sinks s where %(sink)s::text is null or s.name = %(sink)s) as sinks
), looked as (
  select count(*) as messages, count(*) filter (where o.headers ->> 'adopted_from' = %(adoption)s) as adopted
    from (select w.headers from relay.outbox w
           where w.sink = any ((select sinks from given)::text[]) and w.run_at is null limit %(most)s * 10) o
  union all
  select count(*), count(*) filter (where o.headers ->> 'adopted_from' = %(adoption)s)
    from (select w.headers from relay.outbox w
           where w.sink = any ((select sinks from given)::text[]) and w.run_at = 'infinity' limit %(most)s * 10) o
  union all
  select 0, count(*) filter (where o.last_error is not null and o.headers ->> 'adopted_from' = %(adoption)s)
    from (select w.headers, w.last_error from relay.outbox w
           where w.run_at < 'infinity' order by w.run_at limit %(most)s * 10) o
)
select case when cardinality(given.sinks) > 0
            then greatest(sum(looked.adopted), max(case when looked.messages >= %(most)s * 10 then %(most)s end))::bigint
       end as waiting,
       (select case when s.resharding then 'halted' else s.paused_reason end
          from relay.sinks s where s.name = %(sink)s) as paused,
       (select c.share from relay.cutovers c where c.adoption = %(adoption)s) as share,
       exists (select from relay.cutovers c where c.adoption = %(adoption)s and c.finished_at is null) as may_return,
       exists (select from relay.cutovers c where c.adoption = %(adoption)s and c.shadow) as shadow
  from looked cross join given
 group by given.sinks

-- name: lock_order
-- Returns whether this relay may move jobs now. If a sink keeps order, only one relay may: a second one would skip the locked
-- rows, and write the later jobs of a key before the earlier ones.
select case when exists (select from relay.sinks s where s.shards > 0 and (%(sink)s::text is null or s.name = %(sink)s))
            then pg_try_advisory_xact_lock(hashtext('relay cutover of ' || %(adoption)s), 1) else true end

-- name: take
-- Wraps the library's `take`, and keeps its order. Bodies are returned up to `bytes` in total, but always the first; the other
-- jobs are unlocked when the transaction ends. A body above message_bytes is not read. run_at is returned as text, and is null if
-- the job is due or only has a head start.
with taken as materialized (
{take}
), numbered as (
  select taken.*, row_number() over () as nth, octet_length(taken.body) as size,
         sum(octet_length(taken.body)) over (rows unbounded preceding) as bytes,
         coalesce(taken.run_at = any ({ends}), false) as reserved
    from taken
)
select n.id, n.queue, n.kind,
       case when n.size <= %(message_bytes)s and (n.nth = 1 or n.bytes <= %(bytes)s) then n.body end as body,
       n.key, case when n.run_at > clock_timestamp() and not n.reserved then n.run_at::text end as run_at,
       n.attempts, n.max_attempts, n.priority, n.headers, n.size,
       n.reserved and n.run_at > now() as reserved
  from numbered n
 order by n.nth

-- name: insert
-- Inserts the messages in order, and returns those that no route matched. Attempts carry over; a job without a higher limit of
-- its own gets the sink's max_attempts on top. During a cut-over the batch is recorded in relay.moves, and each message keeps its
-- native row. The rows are looked up in a JSON object, so that no plan can be quadratic.
with saved as materialized (
  select jsonb_object_agg(s.id, s.job::text) as jobs from (
{save}
  ) s
), inserted as (
  insert into relay.outbox (sink, kind, key, payload, body, headers, message_id, run_at, attempts, max_attempts, priority,
                            created_at, native)
  select %(sink)s::text, m.kind, m.key, m.payload::json, m.body, m.headers::jsonb, m.message_id, m.run_at::timestamptz,
         m.attempts,
         case when m.max_attempts > m.attempts then m.max_attempts
              when m.attempts > 0
              then m.attempts + coalesce((select s.max_attempts from relay.sinks s where s.name = %(sink)s), 20) end,
         m.priority, coalesce(m.created_at::timestamptz, clock_timestamp()), ((select jobs from saved) ->> m.native_id)::json
    from unnest(%(kind)s::text[], %(key)s::text[], %(payload)b::text[], %(body)s::bytea[], %(headers)b::text[],
                %(message_id)s::uuid[], %(run_at)s::text[], %(attempts)s::integer[], %(max_attempts)s::integer[],
                %(priority)s::text[], %(created_at)s::text[], %(ids)s::text[])
           with ordinality
           as m(kind, key, payload, body, headers, message_id, run_at, attempts, max_attempts, priority, created_at, native_id, nth)
   order by m.nth
  returning id, message_id, sink, headers ->> 'native_id' as native_id
), noted as (
  insert into relay.moves (adoption, ids, native_ids)
  select %(adoption)s, array_agg(i.id), array_agg(i.native_id) from inserted i where %(ledger)s having count(*) > 0
)
select i.message_id from inserted i where i.sink = 'unrouted'

-- name: check_now
-- At the commit, a deferred constraint would fail the whole batch, and nothing would show which job it refuses.
set constraints all immediate

-- name: enter_schema
-- The library's triggers name its tables without a schema. Until leave_schema, our statements must qualify names with pg_catalog.
select set_config('search_path', 'pg_catalog,' || quote_ident(%(schema)s) || ',pg_temp', true)

-- name: leave_schema
select pg_catalog.set_config('search_path', 'pg_catalog,pg_temp', true)

-- name: wake_trigger
create trigger relay_wake after insert on {jobs} execute function relay.wake_adoption()
