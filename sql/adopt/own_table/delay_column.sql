-- Finds the column through which a trigger can delay a new job. Nothing here needs a privilege on the table.

-- name: zoned
({moment})

-- name: local
(({moment}) at time zone {unit})

-- name: number
(extract(epoch from {moment}) * {unit})

-- name: probe
-- Whether the expression gives back two times, one in summer and one in winter, from a row that has nothing else.
select bool_and((abs(extract(epoch from {time} - relay_probe.moment)) <= 1) is true)
  from (values (now()), (now() + interval '183 days')) relay_probe (moment)
 cross join lateral (select {columns} offset 0) t

-- name: moment
relay_probe.moment

-- name: tried
{value}::{type} as {column}

-- name: unset
(null::{jobs}).{column} as {column}

-- name: passes
{check} is not false

-- name: constraints
-- Why another value in the column could fail an insert, or let a duplicate pass; null if it cannot. The trigger itself tries the
-- check constraints, which are the second result. A column of a partition key depends on its own table.
with columns as (
  select a.attrelid, a.attnum, a.attgenerated
    from pg_class c
    join pg_namespace n on n.oid = c.relnamespace
   cross join lateral (select c.oid union select p.relid::oid from pg_partition_tree(c.oid) p) family (oid)
    join pg_attribute a on a.attrelid = family.oid and a.attname = %(column)s
   where n.nspname = %(schema)s and c.relname = %(table)s
)
select (select min(case
         when a.attgenerated <> '' then 'is generated'
         when exists (select from pg_depend d
                       where d.classid = 'pg_class'::regclass and d.objid = a.attrelid and d.objsubid = a.attnum
                         and d.refclassid = 'pg_class'::regclass and d.refobjid = a.attrelid and d.deptype = 'i')
         then 'chooses the partition'
         when exists (select from pg_index i
                       where i.indrelid = a.attrelid and (i.indisunique or i.indisexclusion)
                         and (a.attnum = any (i.indkey)
                              or exists (select from pg_depend d
                                          where d.classid = 'pg_class'::regclass and d.objid = i.indexrelid
                                            and d.refobjid = a.attrelid and d.refobjsubid = a.attnum)))
         then 'is part of a unique index'
         when exists (select from pg_constraint k where k.conrelid = a.attrelid and k.contype = 'f' and a.attnum = any (k.conkey))
         then 'is part of a foreign key' end)
          from columns a),
       array(select distinct pg_get_expr(k.conbin, k.conrelid)
               from columns a join pg_constraint k on k.conrelid = a.attrelid and k.contype = 'c' and a.attnum = any (k.conkey)
              where k.conrelid = coalesce(pg_partition_root(k.conrelid)::oid, k.conrelid)
              order by 1)

-- name: deferred_check
-- A constraint or a trigger that may look at a new job at the commit, when a reservation has marked it as done.
select min(found.name)
  from pg_class c
  join pg_namespace n on n.oid = c.relnamespace
 cross join lateral (select c.oid union select p.relid::oid from pg_partition_tree(c.oid) p) family (oid)
  join pg_trigger t on t.tgrelid = family.oid and t.tgconstraint <> 0 and (t.tgdeferrable or not t.tgisinternal)
 cross join lateral (select k.conname::text from pg_constraint k where k.oid = t.tgconstraint) found (name)
 where n.nspname = %(schema)s and c.relname = %(table)s and t.tgname !~ '^relay_head_start_'
