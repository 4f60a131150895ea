-- The runs that a window of the log has rows of, the newest first. Index: audit_pkey. With each: where the next window begins.
with rows as materialized (
  select id, run, changed from relay.audit
   where id < coalesce(%(after)s::text::bigint, 9223372036854775807)
   order by id desc
   limit %(window)s
), runs as (
  select max(id) as last, sum(changed) as changed from rows group by run
)
select a.at, a.role, left(a.os_user, 200) as person, left(a.host, 200) as host, left(a.command, 200) as command,
       left(a.filter::text, 300) as filter, runs.changed, left(a.reason, 300) as reason,
       (select min(id) from rows having count(*) = %(window)s) as next
  from runs
 cross join lateral (select * from relay.audit a where a.id = runs.last limit 1) a
 order by runs.last desc
