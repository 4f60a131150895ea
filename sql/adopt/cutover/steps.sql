-- The steps of `relay cutover`, and their log.

-- name: state
select c.share, c.shadow, c.started_at, c.changed_at, c.finished_at from relay.cutovers c where c.adoption = %(adoption)s

-- name: started
select c.adoption, c.finished_at is not null from relay.cutovers c

-- name: flush_statistics
-- A rehearsal's inserts are counted although they are rolled back. Flush them now, or they would later look like a leak.
select pg_stat_force_next_flush()

-- name: rehearsed
-- The ctids of the messages that this transaction's rehearsal has written, found through relay.moves.
select outbox_row.row_ctid::text
  from (select m.ids from relay.moves m where m.adoption = %(adoption)s and m.at >= now() order by m.at desc) moved
 cross join unnest(moved.ids) as message_ref (id)
 cross join lateral (
       select o.ctid from relay.outbox o
        where o.sink = %(sink)s and o.run_at is null and o.id = message_ref.id
          and o.shard = any (array(select generate_series(0, coalesce(max(s.shards), 0))::smallint
                                     from relay.sinks s where s.name = %(sink)s))
       offset 0) as outbox_row (row_ctid)

-- name: lock
-- Waits for all batches in progress, which hold this lock in shared mode (`begin` in transfer.sql). A frozen relay loses the lock
-- after [database] timeout, and a frozen command after the idle timeout that is set here.
select set_config('lock_timeout', '60s', true), set_config('idle_in_transaction_session_timeout', '15s', true),
       pg_advisory_xact_lock(hashtext('relay cutover of ' || %(adoption)s), 0)::text

-- name: lock_holders
select string_agg(format('process %%s (%%s)', l.pid, a.application_name), ', ')
  from pg_locks l
  join pg_stat_activity a on a.pid = l.pid and a.datname = current_database()
 where l.locktype = 'advisory' and l.granted and l.objsubid = 2 and l.objid = 0
   and l.classid::bigint = hashtext('relay cutover of ' || %(adoption)s)::bigint & 4294967295

-- name: lock_starts
-- Cut-overs that start at the same moment must agree on the name of the ledger.
select pg_advisory_xact_lock(hashtext('relay cutovers'), 0)::text

-- name: start
-- A finished cut-over may be started again. Returns no row if the cut-over is running already.
insert into relay.cutovers as c (adoption, share, ledger)
values (%(adoption)s, 0, coalesce((select other.ledger from relay.cutovers other limit 1), gen_random_uuid()))
on conflict (adoption) do update
   set share = 0, started_at = clock_timestamp(), changed_at = clock_timestamp(), finished_at = null,
       inserts = null, inserted_at = null
 where c.finished_at is not null
returning share

-- name: set_share
update relay.cutovers c
   set changed_at = case when c.share = %(share)s then c.changed_at else clock_timestamp() end, share = %(share)s
 where c.adoption = %(adoption)s and c.finished_at is null

-- name: write_log
insert into relay.cutover_log (adoption, step, share, person, details)
select c.adoption, %(step)s, c.share, %(person)s, %(details)s from relay.cutovers c where c.adoption = %(adoption)s
returning id

-- name: add_details
update relay.cutover_log set details = details || %(details)s where id = %(id)s

-- name: finish
update relay.cutovers c set finished_at = clock_timestamp() where c.adoption = %(adoption)s and c.finished_at is null
