-- Schedules: `relay apply` stores them (relay/admin/schedules.py), and relays write their ticks (relay/maintenance/ticks.py).

-- name: configured
select name, cron, timezone, kind, payload::text, key, headers::text, sink, priority, max_attempts, dedupe_key, on_duplicate,
       extract(epoch from expires_after)::float8
  from relay.schedules

-- name: lock
-- No tick is written between reading the positions and the commit.
lock table relay.schedules in share row exclusive mode

-- name: clock
select extract(epoch from clock_timestamp())::float8

-- name: store
insert into relay.schedules (name, cron, timezone, kind, payload, key, headers, sink, priority, max_attempts, dedupe_key,
                             on_duplicate, expires_after, next_tick, last_tick)
values (%(name)s, %(cron)s, %(timezone)s, %(kind)s, %(payload)s::text::json, %(ordering_key)s, %(headers)s::text::json,
        %(sink)s, %(priority)s, %(max_attempts)s, %(dedupe_key)s, %(on_duplicate)s, make_interval(secs => %(expires_after)s),
        %(next_tick)s, %(last_tick)s)

-- name: delete
delete from relay.schedules where name = any(%(names)s)

-- name: next_due
-- The time at which a relay next has to look at a schedule.
select min(coalesce(s.retry_at, s.next_tick)) from relay.schedules s

-- name: due
select s.name, s.cron, s.timezone, extract(epoch from s.next_tick)::float8, extract(epoch from now())::float8, s.error,
       s.sink is not null or exists (select from relay.routes r where s.kind like r.kind_like)
  from relay.schedules s
 where coalesce(s.retry_at, s.next_tick) <= now()
 order by coalesce(s.retry_at, s.next_tick)
 limit %(schedules)s

-- name: lock_unchanged
-- The schedule, unless another relay is writing or has written its tick, or an apply has changed its times.
select s.name from relay.schedules s
 where s.name = %(name)s and s.next_tick = %(tick)s and s.cron = %(cron)s and s.timezone = %(timezone)s
   for update skip locked

-- name: write_ticks
-- Advance the schedule, and write a message for each of `ticks`, which are in ISO 8601. One statement does both, so a relay that
-- freezes holds no lock. Returns the number of ticks that were no duplicates, or no row if the schedule is not this relay's to advance.
-- The time-out ends the wait for a writer's open transaction that has the same dedupe_key, or the same key in a strict sink.
with advanced as (
  update relay.schedules
     set next_tick = %(next_tick)s, last_tick = %(last_tick)s, retry_at = null, error = null
   where name = ({schedules/lock_unchanged})
  returning *, set_config('lock_timeout', '100ms', true)
), written as (
  insert into relay.outbox (kind, payload, key, headers, sink, priority, max_attempts, dedupe_key, on_duplicate, expires_at)
  select s.kind, s.payload, s.key, s.headers::jsonb || jsonb_build_object('relay.schedule', s.name, 'relay.tick', t.tick), s.sink,
         nullif(s.priority, 'normal'), s.max_attempts, s.dedupe_key, s.on_duplicate, t.tick::timestamptz + s.expires_after
    from advanced s cross join unnest(%(ticks)s::text[]) as t (tick)
      on conflict do nothing
  returning 1
)
select (select count(*) from written) from advanced

-- name: postpone
update relay.schedules
   set error = %(error)s, retry_at = now() + make_interval(secs => %(seconds)s)
 where name = ({schedules/lock_unchanged})

-- name: status
select name, cron, timezone, kind, extract(epoch from next_tick)::float8, extract(epoch from last_tick)::float8,
       extract(epoch from next_tick - now())::float8, error
  from relay.schedules
 order by name
