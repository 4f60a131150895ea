-- `relay adopt inventory`: read-only counts of a queue before its jobs move.

-- name: begin
-- Makes the transaction read-only, and allows the plans that suit one scan of a whole table.
select set_config('transaction_read_only', 'on', true), set_config('lock_timeout', '2s', true),
       set_config('TimeZone', 'UTC', true), set_config('DateStyle', 'ISO', true),
       set_config('enable_seqscan', 'on', true), set_config('enable_sort', 'on', true),
       set_config('enable_bitmapscan', 'on', true)

-- name: counts
select c.kind, c.queue, c.due, c.scheduled, c.furthest::text as furthest, c.retrying, c.failed, c.running,
       c.oldest::float8 as oldest, c.recent
  from (
{inventory}
) c
 order by c.due + c.scheduled desc, c.kind, c.queue

-- name: sample
-- Wraps the library's `sample`. Bodies are null once their running total exceeds `bytes`.
with sampled as materialized (
{sample}
), numbered as (
  select sampled.*, octet_length(sampled.body) as size,
         sum(octet_length(sampled.body)) over (rows unbounded preceding) as bytes
    from sampled
)
select n.id, n.queue, n.kind, case when n.bytes <= %(bytes)s then n.body end as body, n.key,
       case when n.run_at > clock_timestamp() then n.run_at::text end as run_at,
       n.attempts, n.max_attempts, n.priority, n.headers, n.size, n.age
  from numbered n

-- name: prefer_index
-- Statistics from before a backlog would make the planner read and sort all of it. JIT would react to the cost of a disabled sort.
select set_config('enable_sort', 'off', true), set_config('jit', 'off', true)

-- name: backlog
-- The fields of `Backlog`. It wraps the library's `sample`, whose bodies are not read.
select count(*) filter (where c.is_shared),
       case when bool_or(c.is_shared) then max(c.age) filter (where c.is_shared) else 0 end::float8,
       count(*) >= %(limit)s,
       (array_agg(c.id) filter (where c.is_shared))[1],
       (array_agg(c.id) filter (where c.is_shared))[count(*) filter (where c.is_shared)],
       coalesce(array_agg(c.id) filter (where c.is_shared and c.id = any (%(tracked)s::text[])), array[]::text[]),
       count(*) filter (where c.is_due and not c.is_shared),
       coalesce((array_agg(c.id) filter (where c.is_due and not c.is_shared))[:%(most_watched)s::integer], array[]::text[]),
       count(*) filter (where c.is_due and c.id = any (%(watched)s::text[])) < cardinality(%(watched)s::text[])
       or count(*) filter (where c.is_due and not c.is_shared) < %(earlier_rows)s and count(*) < %(limit)s
  from (select s.id, coalesce(case when s.run_at > 'epoch' then date_part('epoch', now() - least(s.run_at, now())) end, s.age) as age,
               s.run_at is null or s.run_at <= now() as is_due,
               (s.run_at is null or s.run_at <= now()) and s.id <> all (%(left_out)s::text[])
               and (%(share)s = 100 or relay.bucket_of(s.key, s.id, null) < %(share)s) as is_shared
          from (
{sample}
) s offset 0) c

-- name: sessions
-- The sessions in this database that are not relays. Any of them may write jobs.
select a.usename::text as role, a.application_name as application, count(*) as sessions
  from pg_stat_activity a
 where a.datname = current_database() and a.backend_type = 'client backend' and a.pid <> pg_backend_pid()
   and a.application_name not like 'outbox-relay %%'
 group by 1, 2
 order by 3 desc, 1, 2
 limit 50

-- name: grants
-- Roles that may write jobs.
select coalesce(nullif(g.grantee, 0)::regrole::text, 'public') as role,
       string_agg(lower(g.privilege_type), ', ' order by g.privilege_type) as rights
  from pg_class c
  join pg_namespace n on n.oid = c.relnamespace
 cross join lateral aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) g
 where n.nspname = %(schema)s and c.relname = %(table)s and g.privilege_type in ('INSERT', 'UPDATE', 'DELETE')
 group by 1
 order by 1
