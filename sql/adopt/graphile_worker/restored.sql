-- Workers order a named queue by priority and time alone, and a head start gives many jobs the same time. So each job up to the
-- last one that is back gets a time before that of the next in line: where they were equal, some microseconds earlier.
with back as (
  select j.job_queue_id, pg_catalog.max(j.id) as last
    from {jobs} j
   where j.id operator(pg_catalog.=) any (%(ids)s::pg_catalog.text[]::pg_catalog.int8[])
   group by j.job_queue_id
), line as (
  select j.id, j.job_queue_id, j.priority, j.run_at, j.id operator(pg_catalog.<=) b.last as may_change,
         interval '1 microsecond' operator(pg_catalog.*) pg_catalog.count(*) filter (where j.id operator(pg_catalog.<=) b.last) over (
           partition by j.job_queue_id, j.priority order by j.run_at, j.id rows between unbounded preceding and 1 preceding) as before
    from {jobs} j
    join back b on b.job_queue_id operator(pg_catalog.=) j.job_queue_id
   where j.is_available
), spread as (
  select l.id, l.may_change,
         pg_catalog.min(l.run_at operator(pg_catalog.-) l.before) over (
           partition by l.job_queue_id, l.priority order by l.run_at desc, l.id desc) operator(pg_catalog.+) l.before as run_at
    from line l
)
update {jobs} j set run_at = s.run_at
  from spread s
 where j.id operator(pg_catalog.=) s.id and s.may_change and j.is_available and s.run_at operator(pg_catalog.<) j.run_at
