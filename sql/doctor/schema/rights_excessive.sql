-- Grants that no role needs: anything on a table for everybody; more than inserts by column for a writer that is no worker;
-- payloads or any change for the dashboard's viewer;
-- creating objects in the schema; for everybody, running a function with the owner's rights. Owners are not listed.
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
                           and c.relname in ('outbox', 'dead', 'claims', 'sinks', 'routes', 'history_batches')
          or a.grantee = to_regrole('relay_viewer')
             and (a.privilege_type <> 'SELECT' or c.relname in ('outbox', 'dead', 'messages', 'history_batches')))
  union all
  select 'schema relay', a.grantee, a.privilege_type
    from schema cross join aclexplode(schema.nspacl) a
   where a.grantee <> schema.nspowner and a.privilege_type = 'CREATE'
  union all
  select format('function %s', p.oid::regprocedure), a.grantee, a.privilege_type
    from schema join pg_proc p on p.pronamespace = schema.oid
   cross join aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
   where a.grantee = 0 and p.prosecdef
), named as (
  select object, grantee, case grantee when 0 then 'public' else quote_ident(pg_get_userbyid(grantee)) end as who,
         string_agg(distinct lower(privilege_type), ', ') as privileges
    from grants
   group by object, grantee
), kept as (
  -- A revoke on a table also takes the grants on its columns, which writers need. They are given back in the same transaction.
  select a.grantee, string_agg(quote_ident(c.attname), ', ' order by c.attnum) as columns
    from schema join pg_class t on t.relnamespace = schema.oid and t.relname = 'outbox'
    join pg_attribute c on c.attrelid = t.oid
   cross join aclexplode(c.attacl) a
   where a.privilege_type = 'INSERT'
     and (a.grantee, 'relay.outbox', 'INSERT') in (select grantee, object, privilege_type from grants)
   group by a.grantee
)
select format('%s has %s', who, string_agg(format('%s on %s', privileges, object), '; ' order by object)),
       concat_ws(' ', 'begin;', string_agg(format('revoke %s on %s from %s;', privileges, object, who), ' ' order by object),
                 'grant insert (' || columns || ') on relay.outbox to ' || who || ';', 'commit;')
  from named left join kept using (grantee)
 group by who, columns
 order by who
