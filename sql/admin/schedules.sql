-- Schedules: `relay apply` stores them (relay/admin/schedules.py), and relays write their ticks (relay/maintenance/ticks.py).

-- name: configured
select name, cron, timezone, kind, payload::text, key, headers::text, sink, priority, max_attempts, dedupe_key, on_duplicate,
       extract(epoch from expires_after)::float8, service
  from relay.schedules

-- name: lock
-- Stop relays from writing ticks, so that the next_tick values that an apply reads stay valid until it commits.
lock table relay.schedules in share row exclusive mode

-- name: clock
select extract(epoch from clock_timestamp())::float8

-- name: store
insert into relay.schedules (name, cron, timezone, kind, payload, key, headers, sink, priority, max_attempts, dedupe_key,
                             on_duplicate, expires_after, next_tick, last_tick, next_local, service)
values (%(name)s, %(cron)s, %(timezone)s, %(kind)s, %(payload)s::text::json, %(ordering_key)s, %(headers)s::text::json,
        %(sink)s, %(priority)s, %(max_attempts)s, %(dedupe_key)s, %(on_duplicate)s, make_interval(secs => %(expires_after)s),
        %(next_tick)s, %(last_tick)s, %(next_local)s, %(service)s)

-- name: delete
delete from relay.schedules where name = any(%(names)s)

-- name: next_due
-- The time at which a relay next has to look at a schedule.
select least((select min(coalesce(s.retry_at, s.next_tick)) from relay.schedules s),
             (select now() from (select max(greatest(s.moved_at, s.last_tick)) from relay.schedules s) latest (at)
               where latest.at > {admin/schedules/far_ahead}))

-- name: far_ahead
-- If a schedule's last change is later than this time, the clock must have been set back, and the schedule is reset. After a smaller clock
-- change, the schedule just waits, so that no tick is repeated.
now() + interval '5 minutes'

-- name: ahead
select s.name, s.cron, s.timezone, extract(epoch from s.next_tick)::float8, extract(epoch from s.last_tick)::float8,
       extract(epoch from now())::float8
  from relay.schedules s
 where greatest(s.moved_at, s.last_tick) > {admin/schedules/far_ahead}
 limit %(schedules)s

-- name: set_back
-- Reset a schedule after the clock was set back. A trigger updates moved_at.
update relay.schedules
   set next_tick = %(next_tick)s, last_tick = case when last_tick <= now() then last_tick end, retry_at = null
 where name = ({admin/schedules/lock_unchanged}) and greatest(moved_at, last_tick) > {admin/schedules/far_ahead}

-- name: due
select s.name, s.cron, s.timezone, extract(epoch from s.next_tick)::float8, extract(epoch from now())::float8, s.error,
       s.sink is not null or exists (select from relay.routes r where s.kind like r.kind_like),
       case when s.next_local::timestamptz = s.next_tick then s.next_local end
  from relay.schedules s
 where coalesce(s.retry_at, s.next_tick) <= now()
 order by coalesce(s.retry_at, s.next_tick)
 limit %(schedules)s

-- name: lock_unchanged
-- Lock the schedule. Returns no row if another relay is writing or has written this tick, or if an apply has changed the timing.
select s.name from relay.schedules s
 where s.name = %(name)s and s.next_tick = %(tick)s and s.cron = %(cron)s and s.timezone = %(timezone)s
   for update skip locked

-- name: write_ticks
-- Advance the schedule, and write a message for each of `ticks` (ISO 8601). One statement does both, so a frozen relay holds no lock.
-- Returns the number of messages written, excluding duplicates, or no row if lock_unchanged found none.
-- The lock timeout limits the wait for an open transaction that has written the same dedupe_key, or the same key in a strict sink.
with advanced as (
  update relay.schedules
     set next_tick = %(next_tick)s, next_local = %(next_local)s, last_tick = %(last_tick)s, retry_at = null, error = null
   where name = ({admin/schedules/lock_unchanged})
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
 where name = ({admin/schedules/lock_unchanged})

-- name: status
select s.name, s.cron, s.timezone, s.kind, extract(epoch from upcoming.tick)::float8, extract(epoch from s.last_tick)::float8,
       extract(epoch from upcoming.tick - now())::float8, s.error, p.reason, extract(epoch from now() - p.paused_at)::float8
  from relay.schedules s
  left join relay.schedule_pauses p on p.name = s.name
 cross join lateral (select case when p.name is null then s.next_tick end) upcoming (tick)
 order by s.name

-- name: take
-- Lock a schedule with a no-op update. Unlike FOR UPDATE, an update waits for the table lock of an apply, and so finds the row that the
-- apply has replaced.
update relay.schedules set error = error where name = %(name)s
returning cron, timezone, extract(epoch from greatest(clock_timestamp(), last_tick))::float8

-- name: pause
-- Pausing a paused schedule changes the reason, not the time. Returns a row if anything has changed.
insert into relay.schedule_pauses as p (name, reason) values (%(name)s, %(reason)s)
    on conflict (name) do update set reason = excluded.reason where p.reason <> excluded.reason
returning 1

-- name: end_pauses
delete from relay.schedule_pauses where name = any(%(names)s)
returning reason, extract(epoch from clock_timestamp() - paused_at)::float8

-- name: rename_pause
update relay.schedule_pauses set name = %(new)s
 where name = %(old)s and not exists (select from relay.schedule_pauses where name = %(new)s)

-- name: move
update relay.schedules set next_tick = %(next_tick)s, next_local = %(next_local)s where name = %(name)s

-- name: run_now
select outcome, message_id from relay.run_schedule(%(name)s, %(tick)s)
