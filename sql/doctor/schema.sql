-- Checks of `relay doctor` in the area "schema". Every statement is run, and is named after its finding code in
-- relay/doctor/kinds.toml. Each row has a description, a command that fixes it, and optionally a different code.

-- name: relay_is_owner
select format('the configured role %I %s', r.rolname, case when r.rolsuper then 'is a superuser' else 'owns the schema relay' end),
       'create role relay_login login in role relay_worker;'
  from pg_roles r
  join pg_namespace n on n.nspname = 'relay'
 where r.rolname = current_user and pg_has_role(r.oid, n.nspowner, 'member')

-- name: rights_excessive
-- Unnecessary privileges of roles other than the owner:
-- - PUBLIC has a privilege on a table, or may execute a SECURITY DEFINER function.
-- - A writer that is not a worker has table-level privileges, instead of INSERT on single columns.
-- - The dashboard's viewer may read payloads or change data.
-- - Any role may create objects in the schema.
with schema as (
  select oid, nspowner, nspacl from pg_namespace where nspname = 'relay'
), writers as (
  select r.oid from pg_roles r
   where not r.rolsuper and pg_has_role(r.oid, to_regrole('relay_writer'), 'member')
     and not coalesce(pg_has_role(r.oid, to_regrole('relay_worker'), 'member'), false)
), grants as (
  select format('relay.%I', c.relname) as object, a.grantee, a.privilege_type
    from schema join pg_class c on c.relnamespace = schema.oid
   cross join aclexplode(c.relacl) a
   where a.grantee <> c.relowner and c.relkind <> 'S'
     and (a.grantee = 0 or a.grantee in (select oid from writers)
                           and c.relname in ('outbox', 'dead', 'claims', 'sinks', 'routes', 'history_batches', 'schedules')
          or a.grantee = to_regrole('relay_viewer')
             and (a.privilege_type <> 'SELECT' or c.relname in ('outbox', 'dead', 'messages', 'history_batches', 'schedules')))
  union all
  select 'schema relay', a.grantee, a.privilege_type
    from schema cross join aclexplode(schema.nspacl) a
   where a.grantee <> schema.nspowner and a.privilege_type = 'CREATE'
  union all
  select format('function %s', p.oid::regprocedure), a.grantee, a.privilege_type
    from schema join pg_proc p on p.pronamespace = schema.oid
   cross join aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
   where a.grantee = 0 and p.prosecdef
), object_grants as (
  select object, grantee, case grantee when 0 then 'public' else quote_ident(pg_get_userbyid(grantee)) end as grantee_name,
         string_agg(distinct lower(privilege_type), ', ') as privileges
    from grants
   group by object, grantee
), column_grants as (
  -- Revoking a table privilege also revokes the column privileges that writers need, so the suggested command grants those again.
  select a.grantee, string_agg(quote_ident(c.attname), ', ' order by c.attnum) as columns
    from schema join pg_class t on t.relnamespace = schema.oid and t.relname = 'outbox'
    join pg_attribute c on c.attrelid = t.oid
   cross join aclexplode(c.attacl) a
   where a.privilege_type = 'INSERT'
     and (a.grantee, 'relay.outbox', 'INSERT') in (select grantee, object, privilege_type from grants)
   group by a.grantee
)
select format('%s has %s', grantee_name, string_agg(format('%s on %s', privileges, object), '; ' order by object)),
       concat_ws(' ', 'begin;', string_agg(format('revoke %s on %s from %s;', privileges, object, grantee_name), ' ' order by object),
                 'grant insert (' || columns || ') on relay.outbox to ' || grantee_name || ';', 'commit;')
  from object_grants left join column_grants using (grantee)
 group by grantee_name, columns
 order by grantee_name

-- name: rights_missing
-- Roles that lack a privilege that writers, relays or the dashboard need. This checks the group roles, their login members (which may have
-- NOINHERIT), and the connected role, which relays use. If a group role lacks a privilege, its members are not listed.
with tables as (
  select c.oid, c.relname, c.relkind from pg_class c where c.relnamespace = to_regnamespace('relay')
), required_functions (needed_by, name) as (
  values ('relay_writer', 'publish'), ('relay_writer', 'enqueue'), ('relay_writer', 'cancel'), ('relay_writer', 'reschedule'),
         ('relay_worker', 'newly_claimed'), ('relay_worker', 'remember'), ('relay_worker', 'add_token'),
         ('relay_worker', 'set_identities'), ('relay_worker', 'matches'), ('relay_worker', 'withdraw'),
         ('relay_worker', 'hold_of')
), roles as (
  select r.oid, r.rolname, g.name as acts_as, r.rolname = g.name as is_group
    from (values ('relay_writer'), ('relay_worker'), ('relay_viewer'), ('relay_operator')) g (name)
    join pg_roles r on r.rolname = g.name
                    or r.rolname = current_user and g.name = 'relay_worker'
                    or r.rolcanlogin and pg_has_role(r.oid, to_regrole(g.name), 'member')
                       -- Skip role administrators: a role's creator automatically becomes a member, but only in order to grant the role.
                       and not r.rolcreaterole
), missing_privileges as (
  select r.*, l.description
    from roles r
   cross join lateral (
         select 'usage on schema relay' where not has_schema_privilege(r.oid, to_regnamespace('relay'), 'usage')
         union all
         select 'usage on relay.outbox_id_seq' from tables t
          where r.acts_as in ('relay_writer', 'relay_worker')
            and case when t.relname = 'outbox_id_seq' then not has_sequence_privilege(r.oid, t.oid, 'usage') end
         union all
         select format('execute on relay.%I', p.proname) from required_functions n join pg_proc p on p.proname = n.name
          where n.needed_by = r.acts_as and p.pronamespace = to_regnamespace('relay')
            and not has_function_privilege(r.oid, p.oid, 'execute')
         union all
         select format('insert on relay.outbox (%I)', a.attname) from tables t join pg_attribute a on a.attrelid = t.oid
          where r.acts_as = 'relay_writer' and t.relname = 'outbox'
            and a.attname in ('sink', 'kind', 'key', 'payload', 'body', 'headers', 'message_id', 'run_at', 'max_attempts',
                              'dedupe_key', 'expires_at', 'on_duplicate', 'max_wait')
            and not has_column_privilege(r.oid, t.oid, a.attnum, 'insert')
         union all
         select format('%s on relay.%I', privilege, t.relname)
           from tables t cross join unnest(array['select', 'insert', 'update', 'delete']) privilege
          where r.acts_as = 'relay_worker' and t.relkind in ('r', 'p', 'v')
            and (privilege = 'select' or t.relkind <> 'v' and t.relname not in ('migrations', 'audit', 'actions', 'ended_sessions'))
            and t.oid not in (select inhrelid from pg_inherits)
            and not has_table_privilege(r.oid, t.oid, privilege)
         union all
         select format('select on relay.%I', t.relname) from tables t
          where r.acts_as in ('relay_viewer', 'relay_operator')
            and t.relname in ('migrations', 'sinks', 'claims', 'figures', 'messages', 'dead')
            and not has_any_column_privilege(r.oid, t.oid, 'select')
         union all
         select format('delete on relay.%I', t.relname) from tables t
          where r.acts_as = 'relay_operator' and t.relname in ('outbox', 'dead')
            and not has_table_privilege(r.oid, t.oid, 'delete')) l (description)
)
select format('role %I lacks %s%s', rolname, array_to_string((array_agg(description))[:3], ', '),
              case when count(*) > 3 then format(' and %s more', count(*) - 3) end),
       case when is_group then 'relay migrate'
            when not pg_has_role(oid, to_regrole(acts_as), 'member') then format('grant %s to %I;', acts_as, rolname)
            when current_setting('server_version_num')::int < 160000 then format('alter role %I inherit;', rolname)
            else format('grant %s to %I with inherit true;', acts_as, rolname) end
  from missing_privileges l
 where is_group or not exists (select from missing_privileges g where g.is_group and g.acts_as = l.acts_as)
 group by oid, rolname, acts_as, is_group
 order by rolname

-- name: roles_missing
select format('role %s does not exist', name), format('create role %s nologin;', name)
  from (values ('relay_writer'), ('relay_worker'), ('relay_viewer'), ('relay_operator'), ('relay_consumer')) group_roles (name)
 where to_regnamespace('relay') is not null and to_regrole(name) is null

-- name: debezium_columns
-- Capture triggers with a wrong argument, or whose table lacks a column.
select w.problem, null from ({admin/source_tables/wrong_columns}) w order by 1

-- name: trigger_disabled
-- Triggers that do not fire in an ordinary session. They are often left disabled after a bulk load.
select format('trigger %I of relay.%I does not fire', t.tgname, c.relname),
       format('alter table relay.%I enable trigger %I;', c.relname, t.tgname)
  from pg_trigger t
  join pg_class c on c.oid = t.tgrelid
 where c.relnamespace = to_regnamespace('relay') and not t.tgisinternal and t.tgenabled in ('D', 'R')
 order by c.relname, t.tgname
