-- Head starts: a trigger delays new jobs of the share by a few seconds, so that a relay takes them before the library's workers.

-- name: new_row
(select new.*)

-- name: body
-- Gives relays a head start: a new due job of their share is delayed to a time that they published in relay.head_starts. This
-- runs as the producer. If anything fails, such as reading relay.head_starts, the job is inserted unchanged.
declare
  v_share smallint;
  v_end timestamptz;
begin
  select h.share, h.ends[1] into v_share, v_end from relay.head_starts h where h.adoption = %(adoption)s;
  if v_end > clock_timestamp() and v_end <= clock_timestamp() + %(seconds)s * interval '1 s'
     and current_setting('relay.rolling_back', true) is distinct from 'on' then
    if exists (select from (
{sample}
               ) s
                where (s.run_at is null or s.run_at <= clock_timestamp()) and relay.bucket_of(s.key, s.id, null) < v_share) then
{delay}
    end if;
  end if;
  return new;
exception
  when others then
    return new;
end

-- name: delay
-- The usual way to delay the new job until v_end. A library can have a statement `delay` of its own.
if %(zone)s::text is null then
  new.{column} := v_end;
else
  new.{column} := v_end at time zone %(zone)s::text;
end if;

-- name: installed
-- The source of the trigger's function; no row: the native table has no such trigger.
select p.prosrc
  from pg_trigger t
  join pg_proc p on p.oid = t.tgfoid
  join pg_class c on c.oid = t.tgrelid
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and t.tgname = %(trigger)s::name

-- name: drop
drop function if exists {function}() cascade

-- name: function
create function {function}() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp set lock_timeout = '50ms' set timezone = 'UTC'
as {body}

-- name: trigger
create trigger {trigger} before insert on {jobs} for each row execute function {function}()

-- name: deferred_trigger
create constraint trigger {trigger} after insert on {jobs} deferrable initially deferred for each row execute function {function}()

-- name: reserving_function
create function {function}() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp set lock_timeout = '50ms' set timezone = 'UTC' set datestyle = 'ISO'
set intervalstyle = 'postgres' set extra_float_digits = 1 set enable_seqscan = off set jit = off
as {body}

-- name: returning_trigger
create trigger {returning} after update or delete on {jobs} for each statement execute function {function}()

-- name: wait_briefly
-- The application's inserts would queue behind a statement that waits for the table. If one times out, run them again.
set lock_timeout = '1s'

-- name: reset_wait
reset lock_timeout

-- name: renew
-- Extends the head start if the native table has the trigger, and returns whether it has. A job must not become due before an
-- earlier one of its key, so end times only grow, and a lower share waits until the last one has passed. Past end times are kept
-- for a minute, as now() of a relay's transaction may be before them.
with wanted as (
  select c.adoption, c.share
    from relay.cutovers c
   where c.adoption = %(adoption)s and c.share > 0 and c.finished_at is null
     and exists (select from pg_trigger t
                   join pg_class r on r.oid = t.tgrelid
                   join pg_namespace n on n.oid = r.relnamespace
                  where n.nspname = %(schema)s and r.relname = %(table)s and t.tgname = %(trigger)s::name)
), renewed as (
  insert into relay.head_starts as h (adoption, share, ends)
  select w.adoption, w.share, array[now() + %(seconds)s * interval '1 s'] from wanted w
  on conflict (adoption) do update
     set share = excluded.share,
         ends = excluded.ends || array(select e from unnest(h.ends) e where e > now() - interval '1 min')
   where h.ends[1] < now()
      or h.share <= excluded.share and h.ends[1] < excluded.ends[1] - %(seconds)s * interval '1 s' / 4
)
select exists (select from wanted)

-- name: ends
(select h.ends from relay.head_starts h where h.adoption = %(adoption)s)::timestamptz[]

-- name: is_due
-- Whether a relay may take a job with this time: it is due, or has a head start. The first condition is for indexes.
({column} <= case when %(scheduled)s then 'infinity' else now() + %(head_start)s * interval '1 s' end
 and (%(scheduled)s or {column} <= now() or {column} = any ({ends})))

-- name: is_due_local
-- Like is_due, for a column without a time zone.
({column} <= case when %(scheduled)s then 'infinity'::timestamp
                  else (now() + %(head_start)s * interval '1 s') at time zone %(time_zone)s end
 and (%(scheduled)s or {column} <= now() at time zone %(time_zone)s or {column} at time zone %(time_zone)s = any ({ends})))

-- name: wait
-- Waits for the head start to end. Without the trigger, a new job could overtake an earlier one of its key that is still delayed.
select pg_sleep_until(least(h.ends[1], now() + interval '10 s'))::text from relay.head_starts h where h.adoption = %(adoption)s
