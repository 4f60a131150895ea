-- The fragments from which relay/adopt/libraries/custom_table/fragments.py builds a custom table's statements. `t` is a job's
-- row.

-- name: among
{value} in ({values})

-- name: among_ids
{value} operator(pg_catalog.=) any ({ids}::{type}[])

-- name: among_keys
({value}) operator(pg_catalog.=) any (select {elements} from pg_catalog.unnest({ids}::pg_catalog.json[]) given (key))

-- name: column
t.{value}

-- name: digest
hashtextextended({value}, 0)::text

-- name: due_soon
{value} <= case when %(scheduled)s then 'infinity' else now() + %(head_start)s * interval '1 s' end

-- name: due_soon_local
{value} <= case when %(scheduled)s then 'infinity' else now() + %(head_start)s * interval '1 s' end at time zone %(time_zone)s

-- name: empty
{value} is null

-- name: enter_zone
  perform pg_catalog.set_config('TimeZone', {zone}, true);

-- name: equals
{column} operator(pg_catalog.=) {value}

-- name: escaped
encode(convert_to({value}, 'SQL_ASCII'), 'escape')

-- name: falling
{value} desc

-- name: future
{value} > now()

-- name: future_local
{value} > now() at time zone %(time_zone)s

-- name: id_element
(given.key operator(pg_catalog.->>) {nth})::{type}

-- name: id_part
{value} as {nth}

-- name: ids
%(ids)s::text[]

-- name: in_utc
-- The elements of an array are evaluated from left to right. The first and the last only set the zone, and are null.
((array[nullif(pg_catalog.left(pg_catalog.set_config('TimeZone', 'UTC', true), 0), '')::{type}, {value},
        nullif(pg_catalog.left(pg_catalog.set_config('TimeZone', {zone}, true), 0), '')::{type}])[2])

-- name: integer
{value}::integer

-- name: is_set
{value} is not null

-- name: key_text
pg_catalog.json_build_array({value})::text

-- name: not_among_ids
{value} <> all ({ids}::{type}[])

-- name: notify
pg_catalog.pg_notify({channel}, {value})

-- name: now
now()

-- name: now_local
now() at time zone %(time_zone)s

-- name: only_if
(case when {condition} then {value} end)

-- name: past
({value} is null or {value} <= now())

-- name: past_local
({value} is null or {value} <= now() at time zone %(time_zone)s)

-- name: plain
{value}

-- name: same_id_part
{value} = f.{nth}

-- name: set
{column} = {value}

-- name: staying
%(staying)s::text[]

-- name: text
{value}::text

-- name: time_local
({value} at time zone %(time_zone)s)

-- name: unfinished
(({waiting}) or ({running}) or ({failed}))

-- name: write_position
-- The number of a row's statement in its transaction, and the row's place among those of that statement.
t.cmin::text::bigint, t.ctid

-- name: write_transaction
age(t.xmin)

-- name: is_whole_second
-- Rows without a time can come from any transaction too.
({value} <> date_trunc('second', {value})) is not true

-- name: works
({candidates} and {value} <> all ({failing}::text[]))

-- name: is_failing
({value} = any ({failing}::text[]))

-- name: key_of_failing
coalesce({key}, ({keys}::text[])[array_position({failing}::text[], {value})])

-- name: create_index
create index {how}on {table} ({columns}){where}
