-- `relay migrate`: the statements that run around the numbered files in migrations/. During an upgrade, before_NNNN and after_NNNN preserve
-- objects and privileges that the released migration NNNN would otherwise remove.

-- name: schema_state
-- Check who owns the schema before reading anything in it. Another role could have created the schema first, with a view, rule or trigger
-- whose code would run with our privileges. So this statement reads only catalogs. All names are qualified with pg_catalog, because it may
-- run with an application's search_path. It avoids to_regclass(), whose cache can be stale after waiting for another migration.
--
-- The trusted owners are the connected role, its members, superusers, the database's owner, and any role that a third role granted to the
-- connected role. The columns are:
-- - has_migrations: whether relay.migrations exists.
-- - foreign_owners: the objects that have an untrusted owner.
-- - blocks_read_only_use: whether read-only commands must also refuse an untrusted owner. They accept that owner only if the connected role
--   cannot add schemas (so another role had to migrate), and the schema and relay.migrations have the same owner.
-- - unsafe_features: a description of relay.migrations, if it is not an ordinary table.
-- - other_objects: some objects in the schema, if relay.migrations is missing.
with schema as (
  select n.oid, n.nspowner from pg_catalog.pg_namespace n where n.nspname operator(pg_catalog.=) 'relay'
), migrations as (
  select c.oid, c.relowner, c.relkind, c.relrowsecurity
    from pg_catalog.pg_class c join schema on c.relnamespace operator(pg_catalog.=) schema.oid
   where c.relname operator(pg_catalog.=) 'migrations'
), owned as (
  select 'schema relay' as object_name, nspowner as owner from schema
   union all
  select 'relay.migrations', relowner from migrations
), database as (
  select d.oid, d.datdba from pg_catalog.pg_database d where d.datname operator(pg_catalog.=) pg_catalog.current_database()
), foreign_owners as (
  select pg_catalog.string_agg(
           pg_catalog.format('%s belongs to role %I', owned.object_name, pg_catalog.pg_get_userbyid(owned.owner)), ', ') as description
    from owned cross join database
   where owned.owner operator(pg_catalog.<>) database.datdba
     and not pg_catalog.pg_has_role(owned.owner, current_user, 'member')
     and pg_catalog.pg_get_userbyid(owned.owner) operator(pg_catalog.<>) 'pg_database_owner'
     and not exists (select from pg_catalog.pg_auth_members m
                      where m.roleid operator(pg_catalog.=) owned.owner
                        and m.grantor operator(pg_catalog.<>) owned.owner
                        and pg_catalog.pg_get_userbyid(m.member) operator(pg_catalog.=) current_user)
), unsafe_features as (
  select pg_catalog.concat_ws(
           ', ',
           case when m.relkind operator(pg_catalog.<>) 'r'
                then pg_catalog.pg_describe_object('pg_catalog.pg_class'::pg_catalog.regclass, m.oid, 0) end,
           case when m.relkind operator(pg_catalog.=) 'r'
                 and exists (select from pg_catalog.pg_rewrite r where r.ev_class operator(pg_catalog.=) m.oid)
                then 'a table with rules' end,
           case when exists (select from pg_catalog.pg_trigger t where t.tgrelid operator(pg_catalog.=) m.oid)
                then 'a table with triggers' end,
           case when exists (select from pg_catalog.pg_inherits i where i.inhparent operator(pg_catalog.=) m.oid)
                then 'a table with children' end,
           case when m.relrowsecurity
                 and exists (select from pg_catalog.pg_policy p
                              where p.polrelid operator(pg_catalog.=) m.oid
                                and pg_catalog.pg_get_expr(p.polqual, p.polrelid) operator(pg_catalog.<>) 'true')
                then 'a table with row security' end) as description
    from migrations m
), other_objects as (
  select pg_catalog.string_agg(pg_catalog.pg_describe_object(o.classid, o.objid, o.objsubid), ', ') as description
    from (select d.classid, d.objid, d.objsubid
            from pg_catalog.pg_depend d join schema on d.refobjid operator(pg_catalog.=) schema.oid
           where d.refclassid operator(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass
             and d.deptype operator(pg_catalog.=) 'n' and not exists (select from migrations)
           limit 5) o
)
select exists (select from migrations) as has_migrations,
       (select description from foreign_owners) as foreign_owners,
       (select pg_catalog.has_database_privilege(oid, 'create') from database)
         or exists (select from schema cross join migrations
                     where schema.nspowner operator(pg_catalog.<>) migrations.relowner) as blocks_read_only_use,
       (select case when description operator(pg_catalog.<>) '' then description end from unsafe_features) as unsafe_features,
       (select description from other_objects) as other_objects

-- name: applied_migrations
-- The applied versions, each with whether relay.migrations lists it. Names are qualified as in schema_state.
--
-- 1. Versions up to 20 are rows of relay.migrations.
-- 2. A schema-only dump or a truncation loses those rows. The versions are then inferred from the objects that each migration created.
-- 3. From version 21 on, relay.schema_version() holds the newest version. We parse its source, to avoid running the owner's code.
with schema as (
  select n.oid from pg_catalog.pg_namespace n where n.nspname operator(pg_catalog.=) 'relay'
), relations as (
  select c.oid, c.relname from pg_catalog.pg_class c join schema on c.relnamespace operator(pg_catalog.=) schema.oid
), functions as (
  select p.proname, p.prosrc from pg_catalog.pg_proc p join schema on p.pronamespace operator(pg_catalog.=) schema.oid
), names (name) as (
  select relname from relations
   union all
  select proname from functions
   union all
  select a.attname from pg_catalog.pg_attribute a join relations r on a.attrelid operator(pg_catalog.=) r.oid
   where r.relname operator(pg_catalog.=) 'relays'
), markers (version, name) as (
  values (1, 'outbox'), (2, 'debezium_outbox'), (3, 'names_sinks'), (4, 'restored'), (5, 'arrived'), (6, 'destinations'),
         (7, 'serving'), (8, 'newly_claimed'), (9, 'adoptions'), (10, 'cutovers'), (11, 'handovers'), (12, 'audit'),
         (13, 'paces'), (14, 'history_batches'), (15, 'head_starts'), (16, 'holds'), (17, 'figures'),
         (18, 'audit_watchdog_once'), (19, 'actions'), (20, 'own_changes')
)
select version, true from relay.migrations
 union all
select markers.version, false from markers
 where markers.version operator(pg_catalog.<) all (select version from relay.migrations)
   and exists (select from names where names.name operator(pg_catalog.=) markers.name)
 union all
select pg_catalog.generate_series(21, pg_catalog.substring(f.prosrc, '^select ([0-9]{1,4})$')::pg_catalog.int4), false
  from functions f
 where f.proname operator(pg_catalog.=) 'schema_version'

-- name: owns_schema
select pg_catalog.pg_has_role(n.nspowner, 'usage') from pg_catalog.pg_namespace n where n.nspname = 'relay'

-- name: lock_migrations
-- The lock of begin_migration, for a caller that migrates in its own transaction and checks the version again once it has the
-- lock.
select pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtextextended('relay.migrations', 1))

-- name: begin_migration
-- The advisory lock serializes migrations. lock_timeout is short, because the application queues behind our table lock requests. The idle
-- timeout ends the session of a client that freezes while it holds locks. All settings end with the transaction. Names are qualified with
-- pg_catalog, because the caller's search_path may contain untrusted functions.
select pg_catalog.set_config('lock_timeout', '2s', true),
       pg_catalog.set_config('statement_timeout', '0', true),
       pg_catalog.set_config('idle_in_transaction_session_timeout', '15s', true),
       pg_catalog.set_config('standard_conforming_strings', 'on', true),
       pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true),
       pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtextextended('relay.migrations', 1)),
       pg_catalog.set_config('lock_timeout', '200ms', true)

-- name: owner
-- The role that should own all our objects. This is the schema's owner, unless the outbox belongs to a role that is not its member.
select case when pg_has_role(c.relowner, n.nspowner, 'member') then n.nspowner else c.relowner end::regrole
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = 'relay' and c.relname = 'outbox'

-- name: repair_owners
-- Transfer our objects to the owner if a superuser or a member of the owner created them. No function gains privileges from that. Objects
-- with unknown names belong to the user, and are not changed.
do $owners$
declare
  v_owner constant regrole := ({database/migrate/owner});
  v_object record;
begin
  for v_object in
    select o.type_and_name, o.owner::regrole
      from (select case c.relkind when 'c' then 'type ' else 'table ' end || c.oid::regclass, c.relname, c.relowner
              from pg_class c where c.relnamespace = 'relay'::regnamespace and c.relkind in ('r', 'p', 'v', 'S', 'c')
             union all
            select 'routine ' || p.oid::regprocedure, p.proname, p.proowner
              from pg_proc p where p.pronamespace = 'relay'::regnamespace) o (type_and_name, name, owner)
     where o.owner <> v_owner and pg_has_role(o.owner, v_owner, 'member')
       and (o.name = any('{{{names}}}') or o.name ~ '^((history|ledger)_([0-9]{{8}}|default$)|(publish|enqueue)_v1$)')
  loop
    if not pg_has_role(v_object.owner, 'usage') then
      raise exception '% belongs to role %, not to the schema''s owner %. To repair that, run once as % or as a superuser: relay migrate',
        v_object.type_and_name, v_object.owner, v_owner, v_object.owner;
    end if;
    execute format('alter %s owner to %s', v_object.type_and_name, v_owner);
  end loop;
end
$owners$

-- name: become_owner
-- Switch to the owner's role, so that the owner also owns the functions that the upgrade creates. Some SECURITY DEFINER functions run as
-- the owner and replace other functions, which requires owning them.
select set_config('relay.migrating_role', current_setting('role'), true), set_config('role', pg_get_userbyid(o.owner), true)
  from ({database/migrate/owner}) o (owner)

-- name: leave_owner
-- Switch back to the original role, because the owner may lack the privilege to create the group roles.
select set_config('role', current_setting('relay.migrating_role'), true)

-- name: end_autovacuum
-- Autovacuum can run for minutes, and yields only to a session that has waited for deadlock_timeout. Writers must not be blocked for that
-- long. So first take a weaker lock, which blocks no writer but keeps autovacuum away until the commit.
do $lock$
begin
  perform set_config('lock_timeout',
                     least(500 + 1000 * extract(epoch from current_setting('deadlock_timeout')::interval), 10000)::integer::text,
                     true);
  lock table relay.outbox, relay.dead in share update exclusive mode;
  perform set_config('lock_timeout', '200ms', true);
end
$lock$

-- name: refuse_debezium
-- A publication FOR ALL TABLES would include our tables. A Debezium connector without table.include.list would then receive our rows, and
-- its event router would fail. The database cannot see that option, so the user must confirm that it is set.
do $debezium$
declare
  v_publication constant name := (select min(p.pubname) from pg_publication p where p.puballtables and p.pubinsert);
begin
  if v_publication is not null and current_setting('relay.beside_debezium', true) is distinct from 'on'
     and exists (select from pg_replication_slots s left join pg_stat_activity a on a.pid = s.active_pid
                  where s.database = current_database()
                    and concat(v_publication, ' ', s.slot_name, ' ', a.application_name) ~* 'debezium|dbz') then
    raise exception using message = format(
      'Debezium seems to read the publication %I, which would take in the tables of the schema relay. That stops a connector '
      'without table.include.list, so nothing was changed. Set that option to your own tables. Then run: relay migrate '
      '--beside-debezium, or before your own migration: set relay.beside_debezium = on', v_publication);
  end if;
end
$debezium$

-- name: citus
-- One row with a warning if the database has Citus.
select 'this database uses Citus, which is not supported: an outbox on the coordinator is not atomic with rows on the workers'::pg_catalog.text
  from pg_catalog.pg_extension e
 where e.extname operator(pg_catalog.=) 'citus'

-- name: allow_debezium
set local relay.beside_debezium = on

-- name: lock_outbox
-- An upgrade takes its locks in the same order as relays do, so a relay that waits for the upgrade holds nothing that the upgrade needs.
--
-- 1. The cut-over lock of each adoption, with which every transfer from an adopted table begins.
-- 2. relay.claims, with which every claim and every settle begins.
-- 3. The outbox. Only this lock blocks writers, so its timeout is short. A writer holds the outbox while its triggers read other tables,
--    so those must come later.
--
-- The first two waits are limited too, because other relays queue behind an upgrade that waits for a frozen relay.
-- Before schema 47, a claim could lock the outbox first. Step 3 then times out, and the upgrade must be retried.
do $lock$
begin
  perform set_config('lock_timeout', '5s', true);
  -- The oldest schemas lack the column `adoptions`.
  perform pg_advisory_xact_lock(hashtext('relay cutover of ' || adoption.name), 0)
     from (select distinct jsonb_object_keys(nullif(to_jsonb(r) -> 'adoptions', 'null')) from relay.relays r order by 1) adoption (name);
  perform set_config('lock_timeout', '2s', true);
  lock table relay.claims in exclusive mode;
  -- A relay counts its backlog without those locks, and a count can outlast the short timeout. So give read-only statements of relays about
  -- two seconds to finish. Waiting for the outbox's lock instead would block writers.
  for v_check in 1..100 loop
    exit when not exists (
      select from pg_locks l join pg_stat_activity a using (pid)
       where a.datname = current_database() and starts_with(a.application_name, 'outbox-relay')
       group by l.pid
      having bool_and(l.granted) and bool_and(l.mode = 'AccessShareLock') filter (where l.relation = 'relay.outbox'::regclass)
         and l.pid <> pg_backend_pid());
    perform pg_sleep(0.02);
  end loop;
  perform set_config('lock_timeout', '{outbox_wait_s}s', true);
  if {with_tables} then
    lock table relay.claims, relay.stuck_keys, relay.dead in access exclusive mode;
  end if;
  lock table relay.outbox in access exclusive mode;
end
$lock$

-- name: lock_outbox_before_0033
-- Replaces lock_outbox for schemas without claim functions. Their relays send every claim as a separate transaction that locks the outbox
-- first, so no lock order works while they have a backlog.
--
-- The loop stops the relays by locking relay.claims, which every claim and settle writes, but no writer needs. However, a claim that waits
-- for that lock may already hold a lock on the outbox. In that case, the loop releases its locks and tries again. A busy relay's next
-- statement is a settle, which waits without holding any lock.
--
-- A round succeeds only if no relay is claiming. If some relays claim while others settle, the two groups can swap roles in every round,
-- and every round fails. So the loop pauses in two places, to let one group catch up with the other. Each pause lasts about half a settle.
-- The loop estimates a settle's duration from its own wait for the lock on relay.claims.
do $lock$
declare
  v_until constant timestamptz := clock_timestamp() + interval '10 s';
  v_round integer := 0;
  v_round_start timestamptz;
  v_pause interval := '0';
begin
  loop
    v_round := v_round + 1;
    v_round_start := clock_timestamp();
    begin
      perform set_config('lock_timeout', '1s', true);
      lock table relay.claims in exclusive mode;
      v_pause := (clock_timestamp() - v_round_start) / 2;
      -- Check several times, because a statement that is already running may be about to block.
      for v_check in 1 .. 3 loop
        perform pg_sleep(0.002);
        if exists (with locks as materialized (
                     select l.pid, l.granted from pg_locks l join pg_class c on c.oid = l.relation
                      where l.database = (select oid from pg_database where datname = current_database())
                        and c.relnamespace = 'relay'::regnamespace and l.pid <> pg_backend_pid())
                   select from locks l group by l.pid having bool_or(l.granted) and not bool_and(l.granted)) then
          -- Wait for the relay that settled last to queue its next claim too.
          if v_check = 1 then
            perform pg_sleep_for(v_pause);
          end if;
          raise lock_not_available;
        end if;
        if v_check = 1 then
          perform set_config('lock_timeout', '50ms', true);
          lock table relay.claims, relay.stuck_keys, relay.dead in access exclusive mode;
        end if;
      end loop;
      exit;
    exception
      when lock_not_available or deadlock_detected then
        if clock_timestamp() > v_until then
          raise;
        end if;
    end;
    -- Let the relays that were claiming reach their settle, while the others are still in theirs.
    if mod(v_round, 2) = 0 then
      perform pg_sleep_for(v_pause);
    end if;
  end loop;
  -- Lock the outbox right after the last check. During a round trip to the client, another relay would lock it first.
  perform set_config('lock_timeout', '{outbox_wait_s}s', true);
  lock table relay.outbox in access exclusive mode;
end
$lock$

-- name: lock_sinks
-- Runs after lock_outbox. An ordered claim locks relay.sinks before the outbox, but a writer locks them in the opposite order, so no order
-- avoids every deadlock. A claim that deadlocks with us has waited longer, so deadlock detection aborts the claim, and its relay retries. A
-- waiting writer holds no lock in this schema, and cannot deadlock.
do $lock$
begin
  -- Give such a claim a head start. Otherwise, on a busy server, our deadlock check could run first and abort the upgrade.
  if exists (select from pg_locks l join pg_database d on d.oid = l.database
              where d.datname = current_database() and l.relation = 'relay.sinks'::regclass and l.pid <> pg_backend_pid()) then
    perform pg_sleep(0.1);
  end if;
  perform set_config('lock_timeout',
                     least(500 + 1000 * extract(epoch from current_setting('deadlock_timeout')::interval), 3000)::integer::text,
                     true);
  lock table relay.sinks in access exclusive mode;
  perform set_config('lock_timeout', '200ms', true);
end
$lock$

-- name: after_0003
-- Migration 3 revokes the id sequence from PUBLIC. Writers with individual grants still need the sequence for strict sinks.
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

-- Relays of schema 2 name the former primary key in "on conflict". end_rollout drops this index.
create unique index rollout_stuck_keys on relay.stuck_keys (sink, key_hash);

-- name: before_0008
-- Migration 8 drops claim_token, which users' views and running relays still need. Give it a dummy column to drop instead.
alter table relay.outbox rename column claim_token to kept_claim_token;
alter table relay.outbox add column claim_token uuid;

-- name: after_0008
alter table relay.outbox rename column kept_claim_token to claim_token;

-- name: before_0016
-- Migration 16 drops these two functions, and recreates them with more arguments. But users' objects may depend on them, and a transaction
-- may be running them. So keep the originals, and give the migration dummies to drop. The originals keep their new names, because overloads
-- would make calls ambiguous.
alter function relay.publish(text, json, text, jsonb, uuid, text) rename to publish_v1;
alter function relay.enqueue(text, json, timestamptz, integer, text, jsonb, text, text) rename to enqueue_v1;
create function relay.publish(text, json, text, jsonb, uuid, text) returns uuid return null::uuid;
create function relay.enqueue(text, json, timestamptz, integer, text, jsonb, text, text) returns uuid return null::uuid;

-- name: record_migration
insert into relay.migrations (version, name) values ({version}, '{name}')

-- name: record_version
-- The version is stored in a function, because relays of schema 20 refuse to start if relay.migrations lists an unknown version. Unlike a
-- row, a function also survives a schema-only dump.
create or replace function relay.schema_version() returns integer
language sql stable set search_path = pg_catalog, pg_temp
as 'select {version}';
comment on function relay.schema_version is 'Number of the newest migration that was applied.'

-- name: begin_rollout
-- Install guards that let relays of schemas 1 to 7 ("old relays") run beside newer relays, until end_rollout drops the guards. An old relay
-- marks claimed rows in claim_token, and treats unmarked rows as free. A newer relay writes only relay.claims.

create view relay.rollout_old_relays as
select r.worker, r.seen_at
  from relay.relays r
 where r.version is null or r.started_at < (select m.applied_at from relay.migrations m where m.version = 8);

-- This trigger runs with a new snapshot after the row is locked, so it sees all earlier claims, as relay.newly_claimed does.
create function relay.rollout_skip_claimed() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  if exists (select from relay.claims c where c.sink = new.sink and new.id = any(c.ids)) then
    return null;
  end if;
  return new;
end
$$;
create trigger rollout_skip_claimed before update of claim_token on relay.outbox
  for each row when (new.claim_token is not null) execute function relay.rollout_skip_claimed();

-- An old relay that reaps a newer relay's claim finds no marked rows. This trigger adds the claim's token to the messages, so that the next
-- sender checks the fence record.
create function relay.rollout_keep_tokens() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_claim record;
begin
  for v_claim in
    select c.token, c.sink, c.ids from relay.claims c where c.locked_until < now() and c.shards is null for update skip locked
  loop
    update relay.outbox o
       set prior_tokens = array_append(o.prior_tokens, v_claim.token)
     where o.sink = v_claim.sink and o.shard = 0 and o.run_at is null and o.id = any(v_claim.ids)
       and array_position(array_append(o.prior_tokens, o.claim_token), v_claim.token) is null;
  end loop;
  return null;
end
$$;
create trigger rollout_keep_tokens after update of claim_token on relay.outbox
  for each statement execute function relay.rollout_keep_tokens();

-- An old relay counts an attempt when it claims. This trigger stops a newer relay from counting it again when it reaps the claim.
create function relay.rollout_unmark() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  new.attempts := old.attempts;
  new.claim_token := null;
  return new;
end
$$;
create trigger rollout_unmark before update of deaths on relay.outbox
  for each row when (new.claim_token = any(new.prior_tokens)) execute function relay.rollout_unmark();

-- With Kafka's exactly_once, a relay reads the claim log to learn whether a message in doubt was already sent. An old relay cannot read a
-- newer relay's log, and could send the message twice. So this trigger refuses an old relay's claim if a message has a newer relay's token
-- (a UUID of version 8) in prior_tokens.
create function relay.rollout_refuse_doubt() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
begin
  if exists (select from relay.rollout_old_relays r where starts_with(new.worker, r.worker || ':'))
     and exists (select from relay.outbox o cross join unnest(o.prior_tokens) as prior (token)
                  where o.sink = new.sink and o.shard = any(coalesce(new.shards, '{0}')) and o.run_at is null
                    and o.id = any(new.ids) and substr(prior.token::text, 15, 1) = '8') then
    raise exception 'a message may be in Kafka already, and only a newer relay can find out: upgrade this relay';
  end if;
  return new;
end
$$;
create trigger rollout_refuse_doubt before insert on relay.claims
  for each row execute function relay.rollout_refuse_doubt();

-- name: restore_migrations
-- The rows that a schema-only dump or a truncation lost. Relays of schema 20 need them.
insert into relay.migrations (version, name)
select listed.version, listed.name
  from unnest('{{{names}}}'::text[]) with ordinality as listed (name, version)
 where listed.version < all (select version from relay.migrations)

-- name: end_rollout
-- Drop the objects of begin_rollout and after_0003, unless an old relay is still running or has a claim. Old relays update seen_at every
-- ten seconds.
do $rollout$
begin
  if to_regclass('relay.rollout_old_relays') is null then
    return;
  end if;
  if exists (select from relay.rollout_old_relays where seen_at > clock_timestamp() - interval '1 minute')
     or exists (select from relay.claims c
                 where c.claimed_at < (select m.applied_at from relay.migrations m where m.version = 8)
                    or exists (select from relay.rollout_old_relays r where starts_with(c.worker, r.worker || ':'))) then
    raise notice 'relays of the earlier schema still run or hold claims; when new ones have taken over, run relay migrate again';
    return;
  end if;
  execute $tables$
{lock_outbox}$tables$;
  drop trigger rollout_skip_claimed on relay.outbox;
  drop trigger rollout_keep_tokens on relay.outbox;
  drop trigger rollout_unmark on relay.outbox;
  drop trigger rollout_refuse_doubt on relay.claims;
  drop function relay.rollout_skip_claimed, relay.rollout_keep_tokens, relay.rollout_unmark, relay.rollout_refuse_doubt;
  drop view relay.rollout_old_relays;
  if to_regclass('relay.rollout_stuck_keys') is not null then
    drop index relay.rollout_stuck_keys;
  end if;
end
$rollout$

-- name: migration_script
-- This script is a single atomic statement. Run it with psql -v ON_ERROR_STOP=1 -f, or from your own migration tool.
do $relay_migration$
declare
  v_settings constant pg_catalog.text[] := '{{lock_timeout,statement_timeout,idle_in_transaction_session_timeout,search_path,'
                                'standard_conforming_strings}}';
  v_state pg_catalog.record;
  v_old_values constant pg_catalog.text[] := array(select pg_catalog.current_setting(s) from pg_catalog.unnest(v_settings) s);
begin
-- Several instances of an application may run this script at once, without retries. So wait long enough for another migration to finish.
perform pg_catalog.set_config('lock_timeout', '5min', true),
        pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtextextended('relay.migrations', 1));
execute $begin$
{begin}
$begin$;

-- Check the schema both before and after migrating, because another role could create it in between.
for v_pass in 1 .. 2 loop
if v_pass = 2 then
{steps}
end if;
execute $state$
{state}
$state$ into v_state;
if v_state.foreign_owners is not null or v_state.unsafe_features is not null or v_state.other_objects is not null then
  raise exception 'schema relay might run code of others with your rights, so nothing was changed: %',
    concat_ws('; ', v_state.foreign_owners, v_state.unsafe_features, v_state.other_objects)
    using hint = 'It must belong to the connected role, a member of it, a superuser, the owner of the database, or a role that '
                 'another role granted to it; and be empty, or have an ordinary table relay.migrations without rules, '
                 'triggers, children and policies.';
end if;
end loop;
-- Restore the original settings, in case the caller's transaction continues.
perform pg_catalog.set_config(s.name, s.old_value, true) from rows from (unnest(v_settings), unnest(v_old_values)) s (name, old_value);
end
$relay_migration$;

-- name: indexes_and_constraints
-- List the schema's indexes, check constraints and foreign keys, each with whether it is valid. Names are qualified with pg_catalog,
-- because the statement may run with an application's search_path.
select c.relname::pg_catalog.text, i.indisvalid
  from pg_catalog.pg_namespace n
  join pg_catalog.pg_class c on c.relnamespace operator(pg_catalog.=) n.oid
  join pg_catalog.pg_index i on i.indexrelid operator(pg_catalog.=) c.oid
 where n.nspname operator(pg_catalog.=) 'relay'
 union all
select c.conname::pg_catalog.text, pg_catalog.bool_and(c.convalidated)
  from pg_catalog.pg_namespace n
  join pg_catalog.pg_constraint c on c.connamespace operator(pg_catalog.=) n.oid
 where n.nspname operator(pg_catalog.=) 'relay' and c.contype operator(pg_catalog.=) any('{c,f}')
 group by c.conname

-- name: create_index
-- The blocking form of a concurrent index build, for use inside a transaction. It takes no lock if a valid index already exists.
do $index$
begin
  if not exists (select from pg_index where indexrelid = to_regclass('relay.{name}') and indisvalid) then
    if to_regclass('relay.{name}') is not null then
      drop index relay.{name};
    end if;
    {create}
  end if;
end
$index$

-- name: try_lock_builds
-- Index builds have their own lock. A session that waits for the lock of begin_migration holds a snapshot, and a concurrent build would in
-- turn wait for that snapshot.
select pg_catalog.pg_try_advisory_lock(pg_catalog.hashtextextended('relay.migrations', 2))

-- name: nobody_builds
-- Stands in for try_lock_builds behind a pooler.
select not exists (select from pg_catalog.pg_stat_progress_create_index p
                     join pg_catalog.pg_class c on c.oid operator(pg_catalog.=) p.relid
                     join pg_catalog.pg_namespace n on n.oid operator(pg_catalog.=) c.relnamespace
                    where p.datname operator(pg_catalog.=) pg_catalog.current_database()
                      and n.nspname operator(pg_catalog.=) 'relay')

-- name: begin_builds
-- A build blocks no writer, so it may wait and work without a limit. Returns the former settings, as a literal for end_builds.
with old_settings as materialized (
  select s.name, s.setting, build_settings.value
    from (values ('lock_timeout', '0'), ('statement_timeout', '0'), ('transaction_timeout', '0'),
                 ('search_path', 'pg_catalog, pg_temp')) build_settings (name, value)
    join pg_catalog.pg_settings s on s.name operator(pg_catalog.=) build_settings.name
)
select pg_catalog.quote_literal(pg_catalog.json_object_agg(name, setting)::pg_catalog.text)
  from old_settings
 where pg_catalog.set_config(name, value, false) is not null

-- name: end_builds
select pg_catalog.pg_advisory_unlock(pg_catalog.hashtextextended('relay.migrations', 2)),
       pg_catalog.count(pg_catalog.set_config(key, value, false))
  from pg_catalog.json_each_text({before})

-- name: long_transactions
-- The oldest transactions that an index build would wait for, if they have been open for five seconds.
select a.pid, a.application_name, extract(epoch from pg_catalog.now() operator(pg_catalog.-) a.xact_start)::pg_catalog.int4
  from pg_catalog.pg_stat_activity a
 where a.datname operator(pg_catalog.=) pg_catalog.current_database()
   and a.backend_type operator(pg_catalog.=) 'client backend'
   and (a.backend_xmin is not null or a.backend_xid is not null)
   and a.xact_start operator(pg_catalog.<) (pg_catalog.now() operator(pg_catalog.-) interval '5 seconds')
 order by a.xact_start
 limit 5

-- name: invalid_indexes
-- Indexes that an interrupted "create index concurrently" or "reindex concurrently" left invalid. The half-built copy of a
-- reindex must be dropped: its original still exists.
select c.relname, c.relname ~ '_cc(new|old)[0-9]*$'
  from pg_index i
  join pg_class c on c.oid = i.indexrelid
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = 'relay' and not i.indisvalid
   and not exists (select from pg_stat_progress_create_index p where p.relid = i.indrelid)

-- name: drop_index
drop index concurrently if exists relay.{index}

-- name: rebuild_index
reindex index concurrently relay.{index}
