-- Shadow copies: a trigger keeps a copy of each new job, and a relay sends it marked as a copy.

-- name: exists
select exists (select from pg_trigger t
                 join pg_class c on c.oid = t.tgrelid
                 join pg_namespace n on n.oid = c.relnamespace
                where n.nspname = %(schema)s and c.relname = %(table)s and t.tgname = %(trigger)s::name)

-- name: create
create trigger {trigger} after insert on {jobs} for each row execute function relay.shadow_job({adoption})

-- name: set
update relay.cutovers set shadow = %(shadow)s where adoption = %(adoption)s

-- name: lock
-- Locks the oldest saved jobs that fit into a batch, but at least one. Only one relay at a time does so, to keep their order.
select s.id
  from (select f.id, sum(f.size) over (order by f.id) - f.size as before
          from (select j.id, octet_length(j.job) as size
                  from relay.shadow_jobs j
                 where j.adoption = %(adoption)s
                   and (select pg_try_advisory_xact_lock(hashtext('relay cutover of ' || %(adoption)s), 1))
                 order by j.id
                 limit %(limit)s
                   for update skip locked) f) s
 where s.before < %(bytes)s
 order by s.id

-- name: rows
-- The saved jobs as rows of the native table. This replaces that table in the library's `sample`.
(select r.*
   from (select s.job
           from relay.shadow_jobs s
          cross join lateral (select t.typrelid from pg_type t where t.oid = pg_typeof(null::{jobs})) native (id)
          where s.adoption = %(adoption)s and s.id = any (%(copies)s::bigint[])
            and s.source::oid = coalesce(pg_partition_root(native.id)::oid, native.id)
         offset 0) kept
  cross join lateral unnest(array[kept.job::{jobs}]) r)

-- name: delete
delete from relay.shadow_jobs s where s.adoption = %(adoption)s and s.id = any (%(copies)s::bigint[])

-- name: discard
-- Deletes waiting and dead copies. They would count against `ahead`, and hold up real jobs of their keys.
with waiting as (
  delete from relay.outbox o
   where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s and o.headers ? 'relay.shadow'
     and o.native is null
  returning o.id
), dead as (
  delete from relay.dead d
   where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s and d.headers ? 'relay.shadow'
  returning d.id, d.key
), unblocked as (
  update relay.stuck_keys k
     set retry_at = now()
    from dead
   where k.sink = %(sink)s and k.key_hash = relay.hash_of(dead.key, null) and k.key = dead.key and k.retry_at is null
     and k.upto = dead.id - 1
)
insert into relay.moves (adoption, ids)
select %(adoption)s, array_agg(deleted.id) from (table waiting union all select id from dead) deleted having count(*) > 0
returning cardinality(ids)

-- name: lock_for_drop
-- DROP TRIGGER would hold a weak lock while it waits for this one, and a migration would lose a deadlock to it.
lock table {jobs}

-- name: drop
drop trigger if exists {trigger} on {jobs}
