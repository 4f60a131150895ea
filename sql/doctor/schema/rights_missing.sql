-- What writers, relays and the dashboard need, and who lacks it: a group role, a login role that is its member (with NOINHERIT), or the
-- connected role, which relays use. If a group role lacks something, its members are not listed.
with tables as (
  select c.oid, c.relname, c.relkind from pg_class c where c.relnamespace = to_regnamespace('relay')
), needs (needed_by, name) as (
  values ('relay_writer', 'publish'), ('relay_writer', 'enqueue'), ('relay_writer', 'cancel'), ('relay_writer', 'reschedule'),
         ('relay_worker', 'newly_claimed'), ('relay_worker', 'remember'), ('relay_worker', 'add_token'),
         ('relay_worker', 'set_identities'), ('relay_worker', 'matches'), ('relay_worker', 'withdraw')
), roles as (
  select r.oid, r.rolname, g.name as acts_as, r.rolname = g.name as is_group
    from (values ('relay_writer'), ('relay_worker'), ('relay_viewer'), ('relay_operator')) g (name)
    join pg_roles r on r.rolname = g.name
                    or r.rolname = current_user and g.name = 'relay_worker'
                    or r.rolcanlogin and pg_has_role(r.oid, to_regrole(g.name), 'member')
                       -- Who creates a role becomes a member that may only grant it.
                       and not r.rolcreaterole
), lacks as (
  select r.*, l.what
    from roles r
   cross join lateral (
         select 'usage on schema relay' where not has_schema_privilege(r.oid, to_regnamespace('relay'), 'usage')
         union all
         select 'usage on relay.outbox_id_seq' from tables t
          where r.acts_as in ('relay_writer', 'relay_worker')
            and case when t.relname = 'outbox_id_seq' then not has_sequence_privilege(r.oid, t.oid, 'usage') end
         union all
         select format('execute on relay.%I', p.proname) from needs n join pg_proc p on p.proname = n.name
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
            and (privilege = 'select' or t.relkind <> 'v' and t.relname not in ('migrations', 'audit', 'actions'))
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
            and not has_table_privilege(r.oid, t.oid, 'delete')) l (what)
)
select format('role %I lacks %s%s', rolname, array_to_string((array_agg(what))[:3], ', '),
              case when count(*) > 3 then format(' and %s more', count(*) - 3) end),
       case when is_group then 'relay migrate'
            when not pg_has_role(oid, to_regrole(acts_as), 'member') then format('grant %s to %I;', acts_as, rolname)
            when current_setting('server_version_num')::int < 160000 then format('alter role %I inherit;', rolname)
            else format('grant %s to %I with inherit true;', acts_as, rolname) end
  from lacks l
 where is_group or not exists (select from lacks g where g.is_group and g.acts_as = l.acts_as)
 group by oid, rolname, acts_as, is_group
 order by rolname
