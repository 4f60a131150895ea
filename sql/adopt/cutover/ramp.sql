-- `relay cutover ramp`. Times are seconds since 1970.

-- name: now
select date_part('epoch', clock_timestamp())

-- name: last_change
-- The id of the newest log row of a step that can change the share; 0 if the log has none.
select coalesce(max(l.id), 0) from relay.cutover_log l where l.adoption = %(adoption)s and l.step <> 'verify'

-- name: ramps
-- Returns the newest ramp of each running cut-over, or only of `adoption` if that is set. The columns are the adoption, the id of
-- the log row, the state, the progress as JSON, and the names of the checks that caused a step back.
select c.adoption, r.id,
       case when exists (select from relay.cutover_log l where l.adoption = c.adoption and l.id > r.id and l.step <> 'verify')
            then 'overridden'
            when r.ramp ->> 'state' <> 'running' then r.ramp ->> 'state'
            when date_part('epoch', now()) - (r.ramp -> 'checked_at')::float8 > 300 + (r.ramp #> '{plan,interval}')::float8
            then 'unattended'
            else 'running' end,
       r.ramp::text,
       array_to_string(array(select ramp_check ->> 'name' from jsonb_array_elements(r.ramp -> 'checks') ramp_check
                              where r.ramp ->> 'state' = 'stepped_back' and ramp_check ->> 'result' in ('fails', 'unknown')), ',')
  from relay.cutovers c
 cross join lateral (select l.id, l.details -> 'ramp' as ramp
                       from relay.cutover_log l
                      where l.adoption = c.adoption and l.at >= c.started_at and l.details ? 'ramp'
                      order by l.id desc limit 1) r
 where c.finished_at is null and c.adoption = coalesce(%(adoption)s::text, c.adoption)
 order by c.adoption

-- name: ledger
select coalesce((select c.ledger::text from relay.cutovers c where c.adoption = %(adoption)s), '')

-- name: delivered
-- A page of the ledger, in the order of delivery.
select extract(epoch from l.at)::float8, l.id, l.message_id, l.kind, l.destination, l.position
  from relay.ledger l
 where l.adoption = %(adoption)s and (l.at, l.id) > (to_timestamp(%(at)s), %(after)s::bigint)
   and l.at between to_timestamp(%(at)s) and to_timestamp(%(until)s) and l.sink = %(sink)s
 order by l.at, l.id
 limit %(jobs)s

-- name: dead
-- Counts the adoption's dead messages by the index of the step in which they died. `steps` holds the steps' start times.
select width_bucket(date_part('epoch', d.died_at), %(steps)s::float8[]) - 1, count(*)
  from relay.dead d
 where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s
 group by 1

-- name: failed_since
-- The kind and the error of each job that was delivered after `since`, and whose failure a consumer has stored.
select distinct on (f.message_id) f.kind, f.error
  from ({admin/messages/stored_failures}) f
 where f.error is not null
   and f.message_id in (select l.message_id from relay.ledger l
                         where l.adoption = %(adoption)s and l.at >= to_timestamp(%(since)s) and l.sink = %(sink)s)

-- name: relays
-- Whether a relay runs the adoption, and reports no reason why its jobs cannot move.
select exists (select from relay.live_relays r where r.adoptions ? %(adoption)s and r.adoptions -> %(adoption)s ->> 'waits' is null)

-- name: copies
-- The id of the newest copy of each of these jobs: pending, dead or delivered.
select c.message_id, max(c.id)
  from (select o.message_id, o.id from relay.outbox o where o.sink = %(sink)s
         union all
        select d.message_id, d.id from relay.dead d where d.sink = %(sink)s
         union all
        select l.message_id, l.id from relay.ledger l
         where l.adoption = %(adoption)s and l.at >= to_timestamp(%(since)s) and l.sink = %(sink)s) c
 where c.message_id in (select unnest(%(message_ids)s::uuid[]))
 group by c.message_id

-- name: retried
-- The ids of the moved jobs whose retry a worker has written to the outbox. sinks/redis/results.py describes their tag.
select tag[1]::bigint * 10000 + tag[2]::int
  from relay.outbox o
 cross join regexp_match(o.headers::text, 'relay_result[^0-9a-f]{3,6}[0-9a-f-]{36}:([0-9]{1,14}):([0-9]{1,4})') as tag
 where tag is not null

-- name: in_history
-- Finds the history batch of each of these messages. A settle writes the history after the ledger, so a ledger time is a safe
-- lower bound.
select b.batch, m.id
  from relay.history_batches b
 cross join unnest(b.ids) as m (id)
 where b.sink = %(sink)s and b.delivered_at >= to_timestamp(%(since)s) and m.id in (select unnest(%(ids)s::bigint[]))
 order by b.batch, m.id

-- name: oldest
-- Returns the number of the adoption's messages that were due at `now`, and the oldest message's due time and last error. As in
-- `relay verify`, a message that has failed counts as due since its creation.
select count(*) over (), date_part('epoch', d.due), left(o.last_error, 200)
  from relay.outbox o
 cross join lateral (select case when o.last_error is null then coalesce(nullif(o.run_at, 'infinity'), o.due_at, o.created_at)
                                 else o.created_at end) d (due)
 where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s and d.due <= to_timestamp(%(now)s)
 order by d.due
 limit 1

-- name: local_jobs
-- Returns the adoption's messages that were due at `now` or have failed since their move, and the dead messages if `with_dead` is
-- true. The due time is computed as in `oldest`. Failures are detected by the attempt count, because a snoozed or deferred job
-- has an error too.
select date_part('epoch', d.due), o.id, o.message_id, o.kind,
       case when o.attempts > coalesce(substring(o.headers ->> 'native_attempts' from '^[0-9]{1,18}$')::bigint, 0)
            then 'failed' else 'unknown' end,
       left(o.last_error, 200)
  from relay.outbox o
 cross join lateral (select case when o.last_error is null then coalesce(nullif(o.run_at, 'infinity'), o.due_at, o.created_at)
                                 else o.created_at end) d (due)
 where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s and d.due <= to_timestamp(%(now)s)
 union all
select date_part('epoch', d.died_at), d.id, d.message_id, d.kind, 'failed', 'dead: ' || left(d.error, 200)
  from relay.dead d
 where %(with_dead)s and d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s
 order by 1, 2
