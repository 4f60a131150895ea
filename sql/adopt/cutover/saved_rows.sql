-- Fits saved rows to the columns that their table has now.

-- name: columns
-- Returns all columns that the table has ever had, in order. A dropped column has no name. The last field is the value that
-- existing rows got when the column was added. PostgreSQL keeps that value until the table is rewritten, even if the default is
-- dropped.
select c.oid::text, a.attnum, case when not a.attisdropped then a.attname::text end, a.attgenerated <> '',
       case when a.atthasmissing then array_to_string(a.attmissingval, '') end
  from pg_attribute a
  join pg_class c on c.oid = a.attrelid
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and a.attnum > 0
 order by a.attnum

-- name: fitted
-- The saved row with the values of renamed and added columns, and with the version of its kept row. All its values are texts.
({row}::pg_catalog.jsonb operator(pg_catalog.||) {added}::pg_catalog.jsonb
 operator(pg_catalog.||) pg_catalog.jsonb_object({names}::pg_catalog.text[], array[{values}]::pg_catalog.text[])
 operator(pg_catalog.||) pg_catalog.jsonb_strip_nulls(pg_catalog.jsonb_build_object(
   '', {versions}::pg_catalog.jsonb operator(pg_catalog.->>) s.ctid::pg_catalog.text)))::pg_catalog.json

-- name: value
{row} operator(pg_catalog.->>) {name}

-- name: versions
-- Returns the current xmin of each finished row that a migration has copied, rewritten or backfilled. Such a row is still
-- finished, and matches the saved row in every column that finishing does not change. Each row is matched to at most one job.
select m.place, m.version
  from (select distinct on (kept.tableoid, kept.ctid) r.place, kept.xmin::text as version,
               kept.xmin::text = r.native ->> '' as is_same_version
          from (select f.place, f.native, json_populate_record(null::{jobs}, f.native) as job
                  from (select s.ctid::text as place, {native} as native
                          from {saved} s where s.ctid = any (%(places)s::tid[]) offset 0) f offset 0) r
          join {jobs} kept on {same}
         where case when kept.xmin::text = r.native ->> '' then true
                    when concat(row({now})) = concat(row({before}))
                    then exists (select from (select kept.*) t where {is_done})
                         and not exists (select from (
{inventory}
                                         ) c where c.due > 0 or c.scheduled > 0 or c.running > 0 or c.failed > 0) end
         order by kept.tableoid, kept.ctid, 3 desc nulls last) m
 where m.is_same_version is not true

-- name: kept
(select kept.*)

-- name: same_id
kept.{column} = (r.job).{column}

-- name: has_value
t.{column} is not distinct from {value}
