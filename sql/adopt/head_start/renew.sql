-- Reserves new jobs of the share for some more time, if the native table has the trigger. Answers whether it has.
-- A job must not become due before an earlier one of its key: so ends only grow, and a lower share waits for the last end.
-- Ends that have passed are kept for a minute, as now() of a relay's transaction may be before them.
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
