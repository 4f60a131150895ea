-- Each function has one copy, and the oldest schema in relay.migrations replaces the guards against older relays.

-- Before schema 22, a table without the column aggregateid got messages without keys. Its inserts must keep working, so the capture trigger
-- needs a list of those tables. Schemas 22 to 50 have that list inside the trigger function.
--
-- The list is a function, because a schema-only dump or a truncation would empty a table, and writers would need a grant to read it. It has
-- hashes, because other roles choose the names.
do $keyless$
declare
  v_trigger constant oid := 'relay.accept_debezium()'::regprocedure;
  v_hashes bigint[] := (select substring(p.prosrc from 'v_keyless_tables constant bigint\[\] := ''([^'']*)''')
                          from pg_proc p where p.oid = v_trigger);
  v_tables text;
begin
  if v_hashes is null then
    select array_agg(distinct hashtextextended(t.name, 0)), string_agg(distinct t.name, ', ') into v_hashes, v_tables
      from (select coalesce(pg_partition_root(g.tgrelid), g.tgrelid::regclass)::text as name
              from pg_trigger g
             where g.tgfoid = v_trigger and g.tgnargs = 0
               and not exists (select from pg_attribute a where a.attrelid = g.tgrelid and a.attname = 'aggregateid')) t;
  end if;
  if v_tables is not null then
    raise notice 'messages from % have no key, because there is no column aggregateid; run: relay doctor', v_tables;
  end if;
  execute format('create function relay.keyless_tables() returns bigint[] language sql stable set search_path = pg_catalog, pg_temp'
                 ' return %L::bigint[]', coalesce(v_hashes, '{}'));
end
$keyless$;
comment on function relay.keyless_tables is
  'The hashed names of the tables whose capture trigger was created without a key column before schema 22.';

-- Relays of schema 50 infer the earlier versions from their objects, but only those below the lowest row.
--
-- A logical subscriber is upgraded first, so a replicated insert would violate its primary key and stop the subscription. It skips a
-- replicated update or delete of a row that it lacks.
delete from relay.migrations where version < (select max(version) from relay.migrations);
update relay.migrations set version = 50, name = 'message_id_styles', applied_at = clock_timestamp();
comment on table relay.migrations is
  'One row with the oldest schema whose relays may run. relay.schema_version() returns the version of the schema.';
comment on column relay.migrations.version is 'A release refuses the database if its own schema version is lower.';
comment on column relay.migrations.name is 'The name of the upgrade to that version.';
comment on column relay.migrations.applied_at is 'When this row was written.';
comment on column relay.outbox.claim_token is 'Always null. The insert triggers request a notification through this column.';
comment on column relay.relays.schema_version is 'The newest schema that its release knows.';
comment on column relay.routes.shadow is 'Has no effect. Relays of schema 50 read it.';
comment on column relay.schedules.next_local is 'next_tick in ISO 8601, by the zone rules of the host that planned it.';

-- The functions are installed here.

-- Which of these objects exist depends on the schema that the upgrade began with. The steps before this one read the grants of some.
-- The lower level of messages hides a notice for each object that is missing.
do $drops$
declare
  v_client_min_messages constant text := current_setting('client_min_messages');
begin
  perform set_config('client_min_messages', 'warning', true);
  drop trigger if exists refuse_old_relay on relay.outbox;
  drop trigger if exists refuse_old_registration on relay.relays;
  drop trigger if exists refuse_old_apply on relay.sinks;
  drop trigger if exists refuse_old_apply on relay.routes;
  drop trigger if exists refuse_old_apply on relay.schedules;
  drop function if exists relay.refuse_old_relay, relay.refuse_old_registration, relay.refuse_old_apply, relay.wake, relay.refuse_infinity,
                          relay.claim_rows, relay.claim_shards, relay.claimed_since, relay.has_turns, relay.read_claimed,
                          relay.read_messages;

  -- These remain from an upgrade of schema 2 if `relay migrate` was not repeated after it.
  drop trigger if exists rollout_skip_claimed on relay.outbox;
  drop trigger if exists rollout_keep_tokens on relay.outbox;
  drop trigger if exists rollout_unmark on relay.outbox;
  drop trigger if exists rollout_refuse_doubt on relay.claims;
  drop function if exists relay.rollout_skip_claimed, relay.rollout_keep_tokens, relay.rollout_unmark, relay.rollout_refuse_doubt;
  drop view if exists relay.rollout_old_relays;
  drop index if exists relay.rollout_stuck_keys;
  perform set_config('client_min_messages', v_client_min_messages, true);
end
$drops$;

-- Relays now need their privileges on these tables, which hold only names. A relay's role with individual grants keeps working.
do $relays$
declare
  v_role regrole;
begin
  for v_role in
    select g.grantee from pg_class c cross join aclexplode(c.relacl) g
     where c.oid = 'relay.claims'::regclass and g.privilege_type = 'DELETE' and g.grantee not in (0, c.relowner)
  loop
    execute format('grant select on relay.adoption_owners, relay.triggered_tables to %1$s;'
                   ' grant select, insert, update on relay.source_tables, relay.message_id_styles to %1$s;'
                   ' grant execute on function relay.note_source_tables to %1$s', v_role);
  end loop;
end
$relays$;
