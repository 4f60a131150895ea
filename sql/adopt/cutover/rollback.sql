-- `relay cutover rollback`: waiting messages become jobs in the library's table again, from the rows that rows.sql saved.

-- name: halted
-- Returns the version of a halted sink's row, and locks the row. If the version is the same as before the wait for claims, the
-- sink has not been resumed in between.
select s.xmin::text from relay.sinks s where s.name = %(sink)s and s.resharding for share

-- name: begin
-- Constraints are checked immediately, so that a refused job fails in its own savepoint instead of at the commit. The timeout
-- releases the locks of a frozen command. relay.rolling_back keeps the head-start trigger from delaying restored jobs.
set constraints all immediate;
select set_config('idle_in_transaction_session_timeout', '15s', true), set_config('relay.rolling_back', 'on', true)

-- name: returning
-- Locks the restorable messages in a range of outbox pages. A message that may have been sent already needs `force`.
select o.ctid::text
  from relay.outbox o
 where o.ctid >= %(first)s::tid and o.ctid < %(past)s::tid and o.sink = %(sink)s
   and o.native is not null and o.headers ->> 'adopted_from' = %(adoption)s and (o.prior_tokens is null or %(force)s)
 order by o.id
   for update

-- name: shapes
-- Groups messages by the columns that the native table had when they moved, and by the layout of that table.
select array(select json_object_keys(o.native)), o.native ->> 'tableoid', array_agg(o.ctid::text)
  from relay.outbox o
 where o.ctid = any (%(places)s::tid[]) and o.native is not null
 group by 1, 2
 order by min(o.id)

-- name: gone
-- Deletes the messages at `places`, and records that they were taken back.
gone as materialized (
  delete from relay.outbox s
   where s.ctid operator(pg_catalog.=) any (%(places)s::pg_catalog.tid[]) and s.native is not null
  returning s.id, {native} as native, s.headers operator(pg_catalog.->>) 'adopted_from' as adoption,
            s.headers operator(pg_catalog.->>) 'native_id' as native_id, s.kind, s.headers operator(pg_catalog.->>) 'queue' as queue
), noted as (
  insert into relay.moves (adoption, ids) select g.adoption, pg_catalog.array_agg(g.id) from gone g group by g.adoption
)

-- name: restore
-- Restores the jobs in `gone` from their saved rows. If the library kept the finished row, that row is updated. Otherwise the job
-- is inserted again. Returns the jobs' ids, kinds and queues, and the number of restored jobs. The sink must be halted.
--
-- Only the row version that the move wrote is updated, because any other row with that id may be a different job. In that case,
-- the table's unique key refuses the insert. Kept rows are locked first, because the library's clean-up may delete a row that
-- this statement's snapshot still shows.
--
-- The library's schema is in the search_path for its triggers, so every operator is qualified.
with {gone}, back as materialized (
  select g.id, g.native, pg_catalog.json_populate_record(null::{jobs}, g.native) as job from gone g order by g.id
), kept as materialized (
  select array(select r.id
                 from back r
                 join {jobs} j on {same} and j.xmin::pg_catalog.text operator(pg_catalog.=) (r.native operator(pg_catalog.->>) '')
                  for update of j) as ids
), changed as (
  update {jobs} j set {changes}
    from back r, kept k
   where r.id operator(pg_catalog.=) any (k.ids)
     and {same} and j.xmin::pg_catalog.text operator(pg_catalog.=) (r.native operator(pg_catalog.->>) '')
  returning 1 as one
), added as (
  insert into {jobs} ({columns}) overriding system value
  select {values}
    from back r, kept k
   where r.id operator(pg_catalog.<>) all (k.ids)
  returning 1 as one
)
select pg_catalog.array_agg(g.native_id), pg_catalog.array_agg(g.kind), pg_catalog.array_agg(g.queue),
       (select pg_catalog.count(*) from changed) operator(pg_catalog.+) (select pg_catalog.count(*) from added) as back
  from gone g

-- name: release_keys
-- Retries stuck keys now, because their first message may have been removed. Blocked keys stay blocked.
update relay.stuck_keys
   set retry_at = now()
 where ctid = any (array(select k.ctid from relay.stuck_keys k
                          where k.sink = %(sink)s and k.retry_at > now() for update skip locked))
