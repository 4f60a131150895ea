-- A library's tables in the system catalog.

-- name: tables
-- The tables of the database that a queue library may have made. A partition belongs to its parent.
select n.nspname::text, c.relname::text
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where c.relkind in ('r', 'p') and not c.relispartition and c.relpersistence <> 't'
   and n.nspname not in ('pg_catalog', 'information_schema', 'relay')

-- name: columns
-- The columns of all tables in some schemas, regardless of privileges. Also returns whether row security hides every row from
-- this role, and whether the role may select and delete.
select n.nspname::text, c.relname::text, a.attname::text, format_type(a.atttypid, a.atttypmod),
       row_security_active(c.oid)
         and not exists (select from pg_policy p cross join unnest(p.polroles) as role (id)
                          where p.polrelid = c.oid and p.polpermissive
                            and case when role.id = 0 then true else pg_has_role(role.id, 'usage') end),
       has_any_column_privilege(c.oid, 'select'), has_table_privilege(c.oid, 'delete')
  from pg_namespace n
  join pg_class c on c.relnamespace = n.oid and c.relkind in ('r', 'p', 'v', 'f')
  join pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped
 where n.nspname = any (%(schemas)s::text[])

-- name: hidden_rows
-- Returns the tables in which row security may hide rows from the connected role, with the name of any restrictive policy that
-- causes this. A permissive policy shows all rows only if its condition is the constant true. If `role` is set, that role is
-- checked instead. It may not exist yet, so only restrictive policies count.
with policies as (
  select p.*, coalesce(pg_get_expr(p.polqual, p.polrelid), 'true') = 'true' as is_true
    from pg_policy p
   where exists (select from unnest(p.polroles) as policy_role (id)
                  where case when policy_role.id = 0 then true
                             when %(role)s::text is null then pg_has_role(policy_role.id, 'usage')
                             else policy_role.id = to_regrole(%(role)s::text) end)
)
select format('%%I.%%I', w.schema, w.name), restrictive.name
  from unnest(%(schemas)s::text[], %(tables)s::text[]) as w (schema, name)
  join pg_namespace n on n.nspname = w.schema
  join pg_class c on c.relnamespace = n.oid and c.relname = w.name
 cross join lateral (select min(p.polname::text) from policies p
                      where p.polrelid = c.oid and not p.polpermissive and not p.is_true) restrictive (name)
 where case when %(role)s::text is not null then c.relrowsecurity and restrictive.name is not null
            else row_security_active(c.oid)
                 and (restrictive.name is not null
                      or exists (select from unnest(array['r', 'w']) as commands (command)
                                  where not exists (select from policies p
                                                     where p.polrelid = c.oid and p.polpermissive and p.is_true
                                                       and p.polcmd::text in ('*', commands.command)))) end
 order by 1

-- name: grants
-- The statements that let relay_worker adopt a library's jobs, each with whether `role` or the connected role lacks that grant.
-- The main table's sequence needs no grant, as a rollback restores a job with its id.
with native_tables as (
  select c.oid, c.relnamespace, c.relrowsecurity, format('%%I.%%I', w.schema, w.name) as name, w.schema, w.ordinal,
         string_to_array(replace(w.privileges, ' ', ''), ',') as privileges,
         (w.schema, w.name) = (%(schema)s, %(table)s) as is_main
    from unnest(%(schemas)s::text[], %(tables)s::text[], %(privileges)s::text[]) with ordinality as w (schema, name, privileges, ordinal)
    join pg_namespace n on n.nspname = w.schema
    join pg_class c on c.relnamespace = n.oid and c.relname = w.name
), statements (part, ordinal, statement, is_missing) as (
  select distinct 1, 0, format('grant usage on schema %%I to relay_worker;', w.schema),
         not has_schema_privilege(coalesce(%(role)s::name, current_user), w.relnamespace, 'usage')
    from native_tables w
   union all
  select 2, w.ordinal, format('grant %%s on %%s to relay_worker;', array_to_string(w.privileges, ', '), w.name),
         exists (select from unnest(w.privileges) p where not has_table_privilege(coalesce(%(role)s::name, current_user), w.oid, p))
    from native_tables w
   union all
  select distinct 3, 0, format('grant usage on sequence %%I.%%I to relay_worker;', n.nspname, s.relname),
         not has_sequence_privilege(coalesce(%(role)s::name, current_user), s.oid, 'usage')
    from native_tables w
    join pg_attrdef a on a.adrelid = w.oid
    join pg_depend d on d.classid = 'pg_attrdef'::regclass and d.objid = a.oid and d.refclassid = 'pg_class'::regclass
    join pg_class s on s.oid = d.refobjid and s.relkind = 'S'
    join pg_namespace n on n.oid = s.relnamespace
   where 'insert' = any (w.privileges) and not w.is_main
   union all
  select 4, w.ordinal, format('create policy relay_worker on %%s to relay_worker using (true);', w.name), %(role)s::name is not null
    from native_tables w
   where w.relrowsecurity and not exists (select from pg_policy p where p.polrelid = w.oid and p.polname = 'relay_worker')
)
select statement, is_missing from statements order by part, ordinal, statement
