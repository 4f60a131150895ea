-- `relay cutover ramp`. Times are seconds since 1970.

-- name: now
select date_part('epoch', clock_timestamp())

-- name: last_change
-- The id of the newest log row of a step that can change the share; 0 if the log has none.
select coalesce(max(l.id), 0) from relay.cutover_log l where l.adoption = %(adoption)s and l.step <> 'verify'

-- name: ramps
-- The newest ramp of each running cut-over, or of one: its adoption, its log row, its state, its progress as JSON, and the
-- names of the checks that made it step back.
select c.adoption, r.id,
       case when exists (select from relay.cutover_log l where l.adoption = c.adoption and l.id > r.id and l.step <> 'verify')
            then 'overridden'
            when r.ramp ->> 'state' <> 'running' then r.ramp ->> 'state'
            when date_part('epoch', now()) - (r.ramp -> 'checked_at')::float8 > 300 + (r.ramp #> '{plan,interval}')::float8
            then 'unattended'
            else 'running' end,
       r.ramp::text,
       array_to_string(array(select one ->> 'name' from jsonb_array_elements(r.ramp -> 'checks') one
                              where r.ramp ->> 'state' = 'stepped_back' and one ->> 'result' in ('fails', 'unknown')), ',')
  from relay.cutovers c
 cross join lateral (select l.id, l.details -> 'ramp' as ramp
                       from relay.cutover_log l
                      where l.adoption = c.adoption and l.at >= c.started_at and l.details ? 'ramp'
                      order by l.id desc limit 1) r
 where c.finished_at is null and c.adoption = coalesce(%(adoption)s::text, c.adoption)
 order by c.adoption

-- name: delivered
-- The number of jobs delivered in a period, and their kinds. A settle commits after the time that it records, so the kinds are
-- read from a little earlier. A job that the number misses only makes the step longer.
select count(*) filter (where l.at > to_timestamp(%(since)s)), coalesce(array_agg(distinct l.kind), '{}')
  from relay.ledger l
 where l.adoption = %(adoption)s and l.at > to_timestamp(%(since)s - 10) and l.at <= to_timestamp(%(until)s)

-- name: oldest
-- Seconds for which the adoption's oldest pending message has been due, and its last error. As in `relay verify`, one
-- that has failed counts from its creation.
select date_part('epoch', now() - d.due), left(o.last_error, 200)
  from relay.outbox o
 cross join lateral (select case when o.last_error is null then coalesce(nullif(o.run_at, 'infinity'), o.due_at, o.created_at)
                                 else o.created_at end) d (due)
 where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s and d.due <= now()
 order by d.due
 limit 1
