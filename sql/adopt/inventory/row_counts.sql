-- Accounts for the rows of a custom table. See relay/adopt/inventory/row_counts.py.

-- name: differs
{column} is distinct from {value}

-- name: reason
when ({term}) is not true then {reason}

-- name: state
{name} || coalesce(' = ' || quote_literal(left({column}::text, 40)), ' is null')

-- name: excluded
-- If a column such as published_at marks the sent rows, the index for polling also serves `not_done`.
select case {reasons} else 'outside the adoption''s kinds or queues' end, count(*)
  from {jobs} t
 where ({not_done}) and (({terms}) and {adopt/libraries/table/is_selected}) is not true
 group by 1
 order by 2 desc, 1

-- name: progress
-- The fields of `Progress`. The prefix relay_ keeps the helper columns from clashing with names in the user's SQL.
with done as materialized (
  select count(*) as relay_rows, max(least({created_at}, now())) filter (where {created_at} is not null) as relay_newest
    from {jobs} t where ({not_done}) is not true
)
select (select relay_rows from done),
       count(*) filter (where greatest({since}, {created_at}) < (select relay_newest from done) - interval '1 day'
                           or not {has_limit} and {attempts} > 1
                              and (greatest({since}, {created_at}) < now() - interval '1 day') is not false),
       coalesce(max({attempts}), 0),
       extract(epoch from now() - min(nullif(greatest({since}, {created_at}), '-infinity')))::float8
  from {jobs} t
 where ({waiting}) and ({due}) and {adopt/libraries/table/is_selected}

-- name: done_sample
select count(*) filter (where {term}) from (select * from {jobs} t where ({not_done}) is not true limit {limit}) t

-- name: unfinished_row
select from {jobs} t where ({not_done}) and {term} limit 1

-- name: exhausted
select count(*) from (select {attempts} as attempts, {max_attempts} as max_attempts from {jobs} t
                       where ({waiting}) and {adopt/libraries/table/is_selected} limit 100000) s
 where s.max_attempts between 1 and s.attempts
