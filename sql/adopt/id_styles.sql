-- Remembers how a custom table gets its message ids. No SQL is stored, because relay init would run it with the owner's rights.

-- name: record
insert into relay.message_id_styles as s (source_table, hashes_row, moves_in_sql)
values (%(table)s, %(hashes_row)s, %(moves_in_sql)s)
    on conflict (source_table) do update set hashes_row = excluded.hashes_row, moves_in_sql = excluded.moves_in_sql
 where (s.hashes_row, s.moves_in_sql) is distinct from (excluded.hashes_row, excluded.moves_in_sql)

-- name: read
select s.hashes_row, s.moves_in_sql from relay.message_id_styles s where s.source_table = %(table)s

-- name: was_forgotten
-- Whether `relay adopt forget` has run for the table. Its argument may lack the schema.
select exists (select from relay.audit a
                where a.filter ->> 'source_table' = %(table)s
                   or a.command like '%%adopt forget' and a.filter ->> 'table' in (%(table)s, %(unqualified)s))

-- name: has_wake_trigger
select exists (select from pg_trigger r join pg_class c on c.oid = r.tgrelid join pg_namespace n on n.oid = c.relnamespace
                where r.tgname = 'relay_wake' and n.nspname = %(schema)s and c.relname = %(table)s)
