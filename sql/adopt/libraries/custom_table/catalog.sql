-- Reads a custom table's definition from the system catalog. Any role may run these statements.
--
-- An index predicate or a check constraint is "plain" if it only compares values with built-in operators. Only plain conditions
-- are evaluated, because others could run the table owner's code with the privileges of the role that requests a plan or an
-- inventory.

-- name: table
select c.oid, c.relkind in ('r', 'p') as is_table, c.relrowsecurity,
       array(select k.conrelid::regclass::text from pg_constraint k
              where k.confrelid = c.oid and k.contype = 'f' and k.conparentid = 0 order by 1) as referenced_by,
       array(select r.rulename::text from pg_rewrite r where r.ev_class = c.oid and r.ev_type <> '1' order by 1) as rules,
       exists (select from pg_attribute a
                 join pg_cast k on k.castsource = a.atttypid
                 join pg_proc p on p.oid = k.castfunc
                 join pg_language l on l.oid = p.prolang
                where a.attrelid = c.oid and l.lanname not in ('internal', 'c')
                  and p.pronamespace <> 'pg_catalog'::regnamespace) as has_custom_casts,
       c.relkind in ('r', 'p') and has_table_privilege(c.oid, 'select') as has_system_columns
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s

-- name: indexes
-- The primary key comes first. An expression of an index has null in place of a column's name.
select i.indisunique, pg_get_expr(i.indpred, i.indrelid, true) as predicate,
       array(select a.attname::text
               from unnest(i.indkey::smallint[]) with ordinality as k (number, ordinal)
               left join pg_attribute a on a.attrelid = i.indrelid and a.attnum = k.number
              where k.ordinal <= i.indnkeyatts order by k.ordinal) as columns,
       array(select k.flags & 1 = 1 from unnest(i.indoption::smallint[]) with ordinality as k (flags, ordinal) order by k.ordinal),
       i.indpred::text !~ 'FUNCEXPR|COERCETODOMAIN'
         and not exists (select from pg_depend d
                          where d.classid = 'pg_class'::regclass and d.objid = i.indexrelid
                            and d.refclassid = 'pg_operator'::regclass) as is_plain
  from pg_index i
 where i.indrelid = %(oid)s and i.indisvalid
 order by i.indisprimary desc, i.indnkeyatts, i.indexrelid

-- name: columns
select a.attname::text, quote_ident(a.attname), format_type(a.atttypid, null), a.attnotnull,
       pg_get_expr(d.adbin, d.adrelid), a.attgenerated <> '' or a.attidentity = 'a',
       array(select e.enumlabel::text from pg_enum e where e.enumtypid = a.atttypid order by e.enumsortorder),
       (select (select case when s.seqincrement < 0 or s.seqcycle then 'unordered'
                            when s.seqcache > 1 then 'cached'
                            when s.seqincrement > 1 and a.attidentity <> 'a' then 'blocks'
                            else 'ordered' end
                  from pg_sequence s where s.seqrelid = q.oid)
          from (select k.objid from pg_depend k
                 where a.attidentity <> '' and k.refclassid = 'pg_class'::regclass and k.refobjid = a.attrelid
                   and k.refobjsubid = a.attnum and k.classid = 'pg_class'::regclass and k.deptype = 'i'
                 union all
                select k.refobjid from pg_depend k
                 where k.classid = 'pg_attrdef'::regclass and k.objid = d.oid
                   and k.refclassid = 'pg_class'::regclass and k.refobjid <> a.attrelid
                   and pg_get_expr(d.adbin, d.adrelid) ~ '^nextval[(]''([^'']|'''')*''::regclass[)]$') q (oid)
         -- A foreign key gets its value from the application, even if it was declared as serial.
         where not exists (select from pg_constraint f where f.conrelid = a.attrelid and f.contype = 'f' and a.attnum = any (f.conkey))
         limit 1) as sequence,
       has_column_privilege(a.attrelid, a.attnum, 'select') as is_readable,
       c.relkind = 'v' or a.attgenerated = 'v' as is_computed
  from pg_attribute a
  join pg_class c on c.oid = a.attrelid
  left join pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum
 where a.attrelid = %(oid)s and a.attnum > 0 and not a.attisdropped
 order by a.attnum

-- name: checks
select k.conname::text, pg_get_expr(k.conbin, k.conrelid),
       array(select a.attname::text from pg_attribute a where a.attrelid = k.conrelid and a.attnum = any (k.conkey)),
       k.conbin::text !~ 'FUNCEXPR|COERCETODOMAIN'
         and not exists (select from pg_depend d
                          where d.classid = 'pg_constraint'::regclass and d.objid = k.oid
                            and d.refclassid = 'pg_operator'::regclass) as is_plain
  from pg_constraint k
 where k.conrelid = %(oid)s and k.contype = 'c'
 order by 1

-- name: notifying_triggers
-- The source of each function that notifies when a row is inserted.
select p.prosrc
  from pg_trigger t join pg_proc p on p.oid = t.tgfoid
 where t.tgrelid = %(oid)s and not t.tgisinternal and t.tgtype & 4 = 4 and t.tgname !~ '^relay_'
   and p.prosrc ~* '\m(pg_)?notify\M'
 order by t.tgname

-- name: functions
-- The application's functions and procedures: the name, the name with its schema, the owner of a security definer, and the source.
select p.proname::text, format('%I.%I', n.nspname, p.proname), case when p.prosecdef then pg_get_userbyid(p.proowner)::text end,
       coalesce(nullif(p.prosrc, ''), pg_get_functiondef(p.oid))
  from pg_proc p
  join pg_namespace n on n.oid = p.pronamespace
  join pg_language l on l.oid = p.prolang
 where p.prokind in ('f', 'p') and l.lanname not in ('internal', 'c') and p.proname !~ '^relay_'
   and n.nspname not in ('pg_catalog', 'information_schema', 'relay')
 order by 2
