-- Finds the column through which a trigger can delay a new job. Nothing here needs a privilege on the table.

-- name: zoned
({moment})

-- name: local
(({moment}) at time zone {unit})

-- name: number
(extract(epoch from {moment}) * {unit})

-- name: probe
-- Tests whether the due-time expression returns the time that was stored in the column, when all other columns are null. Two
-- times half a year apart cover daylight saving time.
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
-- Returns the reason why changing the column could fail an insert or admit a duplicate, or null. Also returns the column's check
-- constraints, which the trigger evaluates itself. pg_depend records a partition key as an internal dependency of the column on
-- its table.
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
select min(deferred_constraint.name)
  from pg_class c
  join pg_namespace n on n.oid = c.relnamespace
 cross join lateral (select c.oid union select p.relid::oid from pg_partition_tree(c.oid) p) family (oid)
  join pg_trigger t on t.tgrelid = family.oid and t.tgconstraint <> 0 and (t.tgdeferrable or not t.tgisinternal)
 cross join lateral (select k.conname::text from pg_constraint k where k.oid = t.tgconstraint) deferred_constraint (name)
 where n.nspname = %(schema)s and c.relname = %(table)s and t.tgname !~ '^relay_head_start_'

-- name: dependents
-- Describes each object that a delay of the column may affect, and returns whether a trigger already delays the table's jobs.
-- Every object that depends on the column counts, unless it is known to be harmless.
with recursive family (oid) as (
  select c.oid from pg_class c join pg_namespace n on n.oid = c.relnamespace where n.nspname = %(schema)s and c.relname = %(table)s
   union
  select i.inhrelid from family f join pg_inherits i on i.inhparent = f.oid
), on_column as (
  select d.classid, d.objid, d.objsubid, a.attrelid, a.attnum
    from family f
    join pg_attribute a on a.attrelid = f.oid and a.attname = %(column)s
    join pg_depend d on d.refclassid = 'pg_class'::regclass and d.refobjid = a.attrelid and d.refobjsubid = a.attnum
), dependents (description) as (
  -- A trigger's code can read any column, so every trigger on insert, update or delete counts.
  select 'the trigger ' || quote_ident(t.tgname)
    from family f join pg_trigger t on t.tgrelid = f.oid
   where not t.tgisinternal and t.tgenabled <> 'D' and t.tgtype & 28 <> 0 and t.tgname !~ '^relay_(head_start|gate|return|shadow)_'
     and not exists (select from pg_proc p join pg_namespace n on n.oid = p.pronamespace
                      where p.oid = t.tgfoid and n.nspname = 'relay' and p.proname = 'wake_adoption')
   union
  -- An upsert can copy the delayed value into the conflicting row. An index on a sequence or a generated UUID has no conflicts.
  select 'the unique index ' || quote_ident(x.relname) || ' (in an upsert)'
    from family f join pg_index i on i.indrelid = f.oid join pg_class x on x.oid = i.indexrelid
   where i.indisunique and not x.relispartition
     and not exists (select from pg_attribute a left join pg_attrdef v on v.adrelid = a.attrelid and v.adnum = a.attnum
                      where a.attrelid = i.indrelid and a.attnum = any (i.indkey)
                        and (a.attidentity <> '' or i.indisprimary and i.indnkeyatts = 1 and a.atttypid = 'uuid'::regtype
                             or a.attgenerated = '' and pg_get_expr(v.adbin, v.adrelid) ~ '^[\w.]*(nextval|uuid)\w*\('))
   union
  -- The trigger evaluates a check only at the insert. If the check reads a second column, a later update of that column can fail.
  select 'the constraint ' || quote_ident(k.conname)
    from family f
    join pg_constraint k on k.conrelid = f.oid and k.contype = 'c'
    join pg_attribute a on a.attrelid = f.oid and a.attname = %(column)s
   where 0 = any (k.conkey) or a.attnum = any (k.conkey) and cardinality(k.conkey) > 1
   union
  select case when g.attname is null then 'the ' || pg_describe_object(d.classid, d.objid, d.objsubid)
              else 'the generated column ' || quote_ident(g.attname) end
    from on_column d
    left join pg_attrdef v on d.classid = 'pg_attrdef'::regclass and v.oid = d.objid
    -- PostgreSQL 14 records a generated column's dependency for the column, and later versions for its expression.
    left join pg_attribute g on g.attrelid = d.attrelid and g.attgenerated <> ''
                            and g.attnum = coalesce(v.adnum, case when d.objid = d.attrelid then d.objsubid end)
   where case d.classid::regclass::text
         when 'pg_class' then g.attname is not null
         when 'pg_attrdef' then g.attname is not null
         -- A view only reads, like any query, unless it checks the rows that are written through it.
         when 'pg_rewrite' then exists (select from pg_rewrite r join pg_class w on w.oid = r.ev_class
                                         where r.oid = d.objid and (r.ev_type <> '1' or w.reloptions::text ~ 'check_option'))
         else d.classid::regclass::text not in ('pg_constraint', 'pg_trigger', 'pg_statistic_ext') end
)
select array(select f.description from dependents f order by 1),
       exists (select from family f join pg_trigger t on t.tgrelid = f.oid
                where t.tgname ~ '^relay_head_start_' and not t.tgdeferrable)
