-- The rest of move_to_completed, by BullMQ's own functions: the events that listeners wait for, and `removeOnComplete`, which
-- is true, a count, or an object with `count` and `age`. A count or an age is applied once for all jobs that share it.
with done as materialized (
  select j.queue, j.id, j.finished_at_ms, coalesce(j.opts -> 'removeOnComplete', pg_catalog.to_jsonb(%(remove)s)) as rule
    from pg_catalog.unnest(%(ids)s::text[]) as given (id)
   cross join lateral (select j.* from {jobs} j
                        where j.queue = split_part(given.id, ':', 1) and j.id = regexp_replace(given.id, '^[^:]*:[^:]*:', '')
                       offset 0) j
   where j.state operator(pg_catalog.=) 'completed'
), rules as (
  select distinct d.queue, d.finished_at_ms, case when d.rule = 'true' then d.id end as removed,
         substring(d.rule ->> 'age' from '^[0-9]{{1,12}}$')::bigint as age,
         substring(coalesce(d.rule ->> 'count', d.rule::text) from '^[0-9]{{1,9}}$')::integer as count
    from done d
), applied as materialized (
  select {schema}.apply_retention(r.queue, r.removed, 'completed', r.finished_at_ms, r.removed is not null, r.age, r.count)
    from rules r
)
select {schema}.publish_event(d.queue, 'active', pg_catalog.jsonb_build_object('jobId', d.id, 'prev', 'waiting')),
       {schema}.publish_event(d.queue, 'completed',
                              pg_catalog.jsonb_build_object('jobId', d.id, 'prev', 'active', 'returnvalue', 'null')),
       (select pg_catalog.count(*) from applied)
  from done d
