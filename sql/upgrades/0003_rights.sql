-- A digest tells stuck keys with equal hashes apart.

alter table relay.stuck_keys
  add column key_digest bytea not null
      generated always as (pg_catalog.sha256(pg_catalog.replace(key, E'\\', E'\\\\')::pg_catalog.bytea)) stored,
  drop constraint stuck_keys_pkey,
  add primary key (sink, key_hash, key_digest);
comment on column relay.stuck_keys.key_hash is 'Hash of the key, by which its waiting messages are found.';

-- PUBLIC loses the id sequence. Writers with individual grants still need it for strict sinks.
do $$
declare
  v_role regrole;
begin
  for v_role in
    select distinct g.grantee::regrole
      from (select relacl from pg_class where oid = 'relay.outbox'::regclass
             union all
            select attacl from pg_attribute where attrelid = 'relay.outbox'::regclass) granted (acl)
     cross join aclexplode(granted.acl) g
     where g.privilege_type = 'INSERT' and g.grantee <> 0
  loop
    execute format('grant usage on sequence relay.outbox_id_seq to %s', v_role);
  end loop;
end
$$;
