-- The parts of a custom table's message id. relay/adopt/libraries/custom_table/message_ids.py chooses them.

-- name: message_id
-- Some consumers accept only the UUID versions 1 to 5, so the version and the variant are those of a name-based UUID.
coalesce(nullif({job}.own_id, ''), overlay(overlay(left(encode(sha256(
  convert_to(({job}.row_facts, {job}.kind, {job}.key, {job}.headers)::text, 'SQL_ASCII') || coalesce({body}, '')
), 'hex'), 32) placing '5' from 13) placing '8' from 17))

-- name: text_bytes
-- A conversion to SQL_ASCII leaves the bytes as they are, so it cannot fail.
convert_to({text}, 'SQL_ASCII')

-- name: row_facts
-- The text of a record runs no cast that a type's owner has defined. Without its last nulls, a new column changes no id.
-- A timestamp tells a row from an equal one that a failover has lost, so a row without any needs a stand-in.
rtrim((current_database(), {schema}, {table}, {version}, case when num_nonnulls({times}) = 0 then {stand_in} end, {columns})::text, ',)')

-- name: row_version
-- Each write changes this, but a failover does not.
t.xmin

-- name: life_of_table
-- A table that is truncated, or dropped and created again, gets a new file, and may number its rows from 1 again.
concat_ws(' ', pg_postmaster_start_time(), pg_relation_filenode(t.tableoid))

-- name: time_of_move
now()
