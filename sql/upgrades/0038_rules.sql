-- One function decides whether it is too late to cancel, and one computes a shard.

-- The functions are installed here.

-- A role with individual grants can still lock messages, and reshard.
do $$
declare
  v_function text;
  v_role regrole;
begin
  for v_function, v_role in
    select 'lock_unsent', g.grantee from pg_proc p cross join aclexplode(p.proacl) g
     where p.oid in ('relay.lock_all'::regproc, 'relay.lock_job'::regproc) and g.grantee not in (0, p.proowner)
     union
    select 'shard_of', g.grantee
      from (select relacl from pg_class where oid = 'relay.sinks'::regclass
             union all
            select attacl from pg_attribute where attrelid = 'relay.sinks'::regclass and attname = 'shards') granted (acl)
     cross join aclexplode(granted.acl) g
     where g.privilege_type = 'UPDATE' and g.grantee <> 0
  loop
    execute format('grant execute on function relay.%I to %s', v_function, v_role);
  end loop;
end
$$;
