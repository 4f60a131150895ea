-- Seconds at the present share that clean runs of "relay verify" cover without a gap, up to the last hour at least. A run
-- that found something voids all before it.
with runs as (
  select l.id, (l.details -> 'clean')::boolean as clean,
         tstzrange((l.details ->> 'from')::timestamptz, (l.details ->> 'to')::timestamptz) * tstzrange(c.changed_at, null) as span
    from relay.cutover_log l
    join relay.cutovers c using (adoption)
   where l.adoption = %(adoption)s and l.step = 'verify'
)
select coalesce(max(extract(epoch from upper(span) - lower(span))), 0)::float8
  from unnest((select range_agg(r.span) from runs r where r.id > all (select id from runs where not clean))) span
 where upper(span) > now() - interval '1 hour'
