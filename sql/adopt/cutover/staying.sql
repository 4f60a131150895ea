-- The jobs that stay in a native table. Run by relay/adopt/cutover/staying.py.

-- name: due
-- The due jobs of a `sample`, each with the seconds for which it has been due.
select s.id, coalesce(case when s.run_at > 'epoch' then date_part('epoch', now() - s.run_at) end, s.age, 0)::float8
  from (
{sample}
) s
 where s.run_at is null or s.run_at <= now()

-- name: unless
({condition}) is not true

-- name: unless_reason
(case when {reason} is null then 'it can move' end)
