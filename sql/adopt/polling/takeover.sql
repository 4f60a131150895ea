-- A new bridge watches its table's due rows before it moves one. These statements lock no row.

-- name: is_taken
select exists (select from relay.source_tables s where s.name = %(table)s and s.adoption = %(adoption)s and s.is_taken)
    or exists (select from relay.cutovers c where c.adoption = %(adoption)s)

-- name: due_rows
select {id}, {adopt/polling/takeover/mark}
  from {jobs} t
 where {waiting} and {due_soon} and ({due} or %(scheduled)s) and {adopt/libraries/table/is_selected}
 order by {order}
 limit %(limit)s

-- name: watched_rows
-- A row that still waits has no mark.
select {id}, case when ({waiting}) is not true then {adopt/polling/takeover/mark} end from {jobs} t where {among_ids}

-- name: mark
hashtextextended(row({columns})::text, 0)::text
