-- The roles that run pg_dump, which fails unless it may read every table and sequence. This works before the schema relay exists.

-- name: missing_grants
-- The fields of `BackupRole`, for each backup role that lacks a grant. Before the schema exists, this role is its future owner.
with schema as (
  select n.oid, coalesce(n.nspowner, r.oid) as owner
    from pg_roles r left join pg_namespace n on n.nspname = 'relay'
   where r.rolname = current_user
), dumped as materialized (
  -- pg_dump leaves out the objects of extensions.
  select c.oid, c.relkind, c.relnamespace, n.nspname = 'relay' as is_ours
    from pg_class c join pg_namespace n on n.oid = c.relnamespace
   where c.relkind in ('r', 'p', 'S') and n.nspname !~ '^pg_' and n.nspname <> 'information_schema'
     and not exists (select from pg_depend d where d.classid = 'pg_class'::regclass and d.objid = c.oid and d.deptype = 'e')
), backup_roles as materialized (
  select r.oid, r.rolname
    from pg_roles r, schema s
   where not pg_has_role(r.oid, 'pg_read_all_data', 'usage') and not pg_has_role(r.oid, s.owner, 'usage')
     and case when %(names)s::text[] is null then {admin/backup_roles/is_backup_role} else r.rolname = any (%(names)s::text[]) end
), steps as (
  select r.rolname, g.*
    from backup_roles r, schema s,
         lateral (select format('alter default privileges for role %%s in schema relay', s.owner::regrole)) d (prefix),
         lateral (values
           (1, format('grant usage on schema relay to %%I;', r.rolname), true, has_schema_privilege(r.oid, s.oid, 'usage') is not true),
           (2, format('grant select on all tables in schema relay to %%I;', r.rolname), true,
            s.oid is null or exists (select from dumped t
                                      where t.is_ours and t.relkind <> 'S' and not has_table_privilege(r.oid, t.oid, 'select'))),
           (3, format('grant select on all sequences in schema relay to %%I;', r.rolname), true,
            s.oid is null or exists (select from dumped t
                                      where t.is_ours and t.relkind = 'S' and not has_table_privilege(r.oid, t.oid, 'select'))),
           (4, format('%%s grant select on tables to %%I;', d.prefix, r.rolname), false, 'r' not in ({admin/backup_roles/defaults})),
           (5, format('%%s grant select on sequences to %%I;', d.prefix, r.rolname), false, 'S' not in ({admin/backup_roles/defaults}))
         ) g (ordinal, sql, stops_dump, is_missing)
)
select rolname::text, array_agg(sql order by ordinal), not bool_or(stops_dump), (select pg_has_role(s.owner, 'usage') from schema s)
  from steps
 where is_missing
 group by rolname
 order by rolname

-- name: is_backup_role
-- The guess for the role r: it logs in, can dump everything outside the schema relay, can change no table, and is none of our roles.
r.rolcanlogin and has_database_privilege(r.oid, current_database(), 'connect')
and not exists (select from pg_roles g
                 where g.rolname in ('relay_writer', 'relay_worker', 'relay_viewer', 'relay_operator', 'relay_consumer')
                   and pg_has_role(r.oid, g.oid, 'usage'))
and exists (select from dumped t where not t.is_ours)
and not exists (select from dumped t
                 where not t.is_ours
                   and (not has_schema_privilege(r.oid, t.relnamespace, 'usage') or not has_table_privilege(r.oid, t.oid, 'select')
                        or t.relkind <> 'S' and (has_any_column_privilege(r.oid, t.oid, 'insert, update')
                                                 or has_table_privilege(r.oid, t.oid, 'delete, truncate'))))

-- name: defaults
-- The types of objects that the role r may read when the owner of the schema s creates them there.
select p.defaclobjtype
  from pg_default_acl p cross join aclexplode(p.defaclacl) a
 where p.defaclrole = s.owner and p.defaclnamespace in (0, s.oid) and a.privilege_type = 'SELECT'
   and case when a.grantee = 0 then true else pg_has_role(r.oid, a.grantee, 'usage') end

-- name: unknown_names
select name from unnest(%(names)s::text[]) name where not exists (select from pg_roles r where r.rolname = name)
