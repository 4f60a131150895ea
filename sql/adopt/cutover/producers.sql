-- Finds the roles that insert jobs, and the grants that they need because a cut-over's triggers run as those roles. No grant may
-- let a role bypass its restrictions on the native table. That rules out relay_writer, whose members can write any message to any
-- sink.

-- name: missing_grants
-- Returns a row for each producer role that lacks a privilege. The schema relay need not exist yet.
-- - grants: the GRANT statements for the missing privileges on the relay's `objects`.
-- - limited: the producer, or a role that would inherit its grants, if row security restricts that role's inserts.
-- - on_native: the privileges in the parameter `on_native` that the producer lacks on the whole native table.
with native as (
  select c.oid, c.relnamespace, c.relowner, c.relacl, c.relrowsecurity, c.relforcerowsecurity
    from pg_class c join pg_namespace n on n.oid = c.relnamespace
   where n.nspname = %(schema)s and c.relname = %(table)s
), policies as (
  select p.polroles, p.polpermissive, pg_get_expr(coalesce(p.polwithcheck, p.polqual), p.polrelid) as condition
    from pg_policy p join native c on c.oid = p.polrelid
   where p.polcmd in ('*', 'a')
), privileged as materialized (
  select r.oid, r.rolname::text as role, r.rolcanlogin, is_exempt,
         is_exempt or passes_some as may_insert, is_exempt or passes_all as is_free
    from pg_roles r
   cross join native c
   cross join lateral (select not c.relrowsecurity or r.rolbypassrls
                              or not c.relforcerowsecurity and pg_has_role(r.oid, c.relowner, 'usage')) exemption (is_exempt)
   cross join lateral (
         select count(*) filter (where p.polpermissive and p.condition <> 'false') > 0
                  and count(*) filter (where not p.polpermissive and p.condition = 'false') = 0,
                count(*) filter (where p.polpermissive and p.condition = 'true') > 0
                  and count(*) filter (where not p.polpermissive and p.condition <> 'true') = 0
           from policies p
          where exists (select from unnest(p.polroles) as policy_role (id)
                         where case when policy_role.id = 0 then true else pg_has_role(r.oid, policy_role.id, 'usage') end)
         ) checks (passes_some, passes_all)
   where not r.rolsuper and r.rolname !~ '^pg_|^relay_worker$'
     and has_any_column_privilege(r.oid, c.oid, 'insert')
     and not exists (select from pg_auth_members m where m.member = r.oid and m.roleid = to_regrole('relay_worker'))
), producers as (
  -- A producer can insert jobs, and either can log in or holds the privilege directly. Relays do not count, because they insert
  -- only during a rollback.
  select r.oid, r.role, r.is_exempt, c.oid as native,
         (select member_role.role from privileged member_role
           where not member_role.is_free and pg_has_role(member_role.oid, r.oid, 'usage')
           order by member_role.oid <> r.oid, member_role.role limit 1) as limited
    from privileged r cross join native c
   where r.may_insert
     and (r.rolcanlogin or r.oid = c.relowner or r.oid in (select g.grantee from aclexplode(c.relacl) g)
          or r.oid in (select g.grantee from pg_attribute a cross join aclexplode(a.attacl) g where a.attrelid = c.oid))
), required_grants (object, privileges, tested_column, tested_privilege) as (
  values ('head_starts', 'select', 'ends', 'select'),
         ('own_reserved_jobs', 'select, delete, insert (adoption, source, job_id, job), update (reserved_at)', 'job', 'insert'),
         ('own_delayed_jobs', 'insert', 'delayed', 'insert'),
         ('shadow_jobs', 'insert (adoption, source, job)', 'job', 'insert')
), missing_grants as materialized (
  select p.role, p.limited,
         array(select format('grant usage on schema relay to %%I;', p.role)
                where not exists (select from pg_namespace n
                                   where n.nspname = 'relay' and has_schema_privilege(p.oid, n.oid, 'usage')))
         || array(select format('grant %%s on relay.%%I to %%I;', w.privileges, w.object, p.role)
                    from required_grants w
                   where w.object = any (%(objects)s::text[])
                     and (select has_column_privilege(p.oid, t.oid, w.tested_column, w.tested_privilege)
                            from pg_class t join pg_namespace n on n.oid = t.relnamespace
                           where n.nspname = 'relay' and t.relname = w.object) is not true
                   order by w.object) as grants,
         array(select privilege from unnest(%(on_native)s::text[]) privilege
                where not has_table_privilege(p.oid, p.native, privilege) or privilege <> 'insert' and not p.is_exempt) as on_native
    from producers p
)
select role, grants, limited, on_native from missing_grants where grants <> '{}' or on_native <> '{}' order by role

-- name: workers
-- Returns each role that can claim jobs but cannot read relay.head_starts, with the GRANT statements that it needs. A role counts
-- only if it can log in, or holds a privilege on the native table directly. Under row security, a policy must also let the role
-- change rows.
with workers as materialized (
  select r.oid, r.rolname::text as role
    from pg_class c
    join pg_namespace n on n.oid = c.relnamespace
   cross join pg_roles r
   where n.nspname = %(schema)s and c.relname = %(table)s and not r.rolsuper and r.rolname !~ '^pg_|^relay_worker$'
     and not exists (select from pg_auth_members m where m.member = r.oid and m.roleid = to_regrole('relay_worker'))
     and has_any_column_privilege(r.oid, c.oid, 'select')
     and (has_any_column_privilege(r.oid, c.oid, 'update') or has_table_privilege(r.oid, c.oid, 'delete'))
     and (r.rolcanlogin or r.oid = c.relowner or r.oid in (select g.grantee from aclexplode(c.relacl) g))
     and (not c.relrowsecurity or r.rolbypassrls or not c.relforcerowsecurity and pg_has_role(r.oid, c.relowner, 'usage')
          or exists (select from pg_policy p cross join unnest(p.polroles) as policy_role (id)
                      where p.polrelid = c.oid and p.polpermissive and p.polcmd in ('*', 'w', 'd')
                        and case when policy_role.id = 0 then true else pg_has_role(r.oid, policy_role.id, 'usage') end))
)
select w.role, array[format('grant usage on schema relay to %%I;', w.role), format('grant select on relay.head_starts to %%I;', w.role)]
  from workers w
 where not exists (select from pg_class t join pg_namespace n on n.oid = t.relnamespace
                    where n.nspname = 'relay' and t.relname = 'head_starts'
                      and has_schema_privilege(w.oid, n.oid, 'usage') and has_table_privilege(w.oid, t.oid, 'select'))
 order by w.role
