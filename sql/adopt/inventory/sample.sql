-- Samples a custom table, so that its [adopt.NAME] section can be drafted.

-- name: contents
-- Samples a column with JSON, text or bytes. Long values are left out.
select s.value from (select {value} as value from {jobs} t where {column} is not null limit 200) s where octet_length(s.value) < 100000

-- name: large_objects
-- Whether most sampled values are oids of large objects. If the database has no large objects, the table is not read.
select 2 * count((select m.oid from pg_largeobject_metadata m
                   where m.oid = case when s.value ~ '^[0-9]+$' then least(s.value::bigint, 4294967295)::oid end)) > count(*)
  from (select substr({column}, 1, 11) collate "C" as value from {jobs} t
         where {column} is not null and exists (select from pg_largeobject_metadata) limit 200) s

-- name: has_only_uuid7
-- The 15th character of a UUID is its version.
select bool_and(substr(s.value, 15, 1) = '7') from (select {value} as value from {jobs} t limit 200) s

-- name: frequent
-- The most frequent values of a column among the first rows.
select s.value from (select concat({column}) as value from {jobs} t where {column} is not null limit 100000) s
 group by s.value order by count(*) desc, s.value limit 30

-- name: among
-- Returns the sampled values of a column that are among `words`, ignoring case.
select distinct s.value from (select concat({column}) as value from {jobs} t limit 100000) s where lower(s.value) = any (%(words)s) order by 1

-- name: largest
select max(s.value)::float8 from (select {column} as value from {jobs} t limit 1000) s

-- name: spread
-- Returns three counts for a sample: its rows, the column's distinct values, and the rows with the most frequent value.
select array[coalesce(sum(g.rows), 0), count(g.value), coalesce(max(g.rows) filter (where g.value is not null), 0)]::bigint[]
  from (select s.value, count(*) as rows
          from (select case when num_nonnulls({column}) = 1 then concat({column}) end as value from {jobs} t limit 10000) s
         group by s.value) g

-- name: numbers
-- Counts the rows for each value of a numeric column, in a sample of the rows that meet a condition.
select array[s.value, count(*)]
  from (select {column}::bigint as value from {jobs} t where {column} is not null and {condition} limit 10000) s
 group by s.value order by count(*) desc, s.value

-- name: has_rows
select true from (select * from {jobs} t limit 100000) t where {condition} limit 1

-- name: newest_and_oldest
select s.results
  from ((select {column} as age, array[{conditions}] as results from {jobs} t where {column} is not null order by 1 desc limit 500)
         union
        (select {column}, array[{conditions}] from {jobs} t where {column} is not null order by 1 limit 500)) s
 order by s.age desc

-- name: overtakers
-- Shows the direction of a priority column. Counts the jobs that overtook an earlier job with a lower priority number, and the
-- jobs that overtook an earlier job with a higher number.
with runs as materialized (
  select row_number() over () as nth, {column} as priority, {since} as since, {ran_at} as ran_at
    from {jobs} t where {ran_at} is not null and {condition} limit 500
)
select array[count(distinct a.nth) filter (where a.priority > b.priority), count(distinct a.nth) filter (where a.priority < b.priority)]
  from runs a join runs b on a.since > b.since and a.ran_at < b.ran_at

-- name: is_recent
-- Whether the latest sampled timestamp is within the last ten minutes, when it is interpreted in the time zone `zone`.
select max(s.value) at time zone %(zone)s between now() - interval '10 min' and now() + interval '1 min'
  from (select {column} as value from {jobs} t limit 100000) s

-- name: no_error
concat({column}) = ''

-- name: is_among
concat({column}) = any ({values}::text[])

-- name: is_null
num_nulls({column}) = 1

-- name: is_ahead
{column} > now() + interval '1 s'

-- name: is_near
{column} between {other} - interval '10 min' and {other} + interval '10 min'

-- name: is_long_before
{column} < {other} - interval '10 min'

-- name: is_set
num_nonnulls({column}) = 1

-- name: is_first_run
coalesce({column}, 0) <= 1

-- name: is_below
{column} < {other}

-- name: surroundings
-- The time zone that the application's sessions probably have, and the channels on which sessions have just begun to listen.
select (select s.reset_val from pg_settings s where s.name = 'TimeZone'),
       array(select distinct substring(a.query from '(?i)^\s*listen\s+"?([^";]+)') from pg_stat_activity a
              where a.datname = current_database() and a.query ~* '^\s*listen\s+"?[^";]' and a.application_name not like 'outbox-relay %'
              order by 1)

-- name: all_columns
-- The columns of every table that an application may have made, with their types.
select n.nspname::text, c.relname::text, array_agg(a.attname::text), array_agg(format_type(a.atttypid, null))
  from pg_class c
  join pg_namespace n on n.oid = c.relnamespace
  join pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped
 where c.relkind in ('r', 'p') and not c.relispartition and c.relpersistence <> 't'
   and n.nspname not in ('pg_catalog', 'information_schema', 'relay')
 group by 1, 2
 order by 1, 2

-- name: other_relations
-- Lists the views, foreign tables and partitions. The plan examines them only if they are named or configured.
select n.nspname::text, c.relname::text
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where (c.relkind in ('v', 'm', 'f') or c.relkind in ('r', 'p') and c.relispartition) and c.relpersistence <> 't'
   and n.nspname not in ('pg_catalog', 'information_schema', 'relay')
 order by 1, 2
