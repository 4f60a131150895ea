-- Functions that keep the schema working under a publication, and after a restore.

-- Each relay calls this every second. The schema's tables come from pg_depend, because pg_class has no index by schema.
create or replace function relay.publications()
returns table (publication text, published oid, is_filtered boolean, columns smallint[])
language plpgsql stable set search_path = pg_catalog, pg_temp
as $$
declare
  v_tables oid[];
begin
  if not exists (select from pg_publication p where p.pubupdate or p.pubdelete) then
    return;
  end if;
  v_tables := array(select d.objid from pg_depend d
                     where d.refclassid = 'pg_namespace'::regclass and d.refobjid = 'relay'::regnamespace
                       and case when d.classid = 'pg_class'::regclass
                                then (select c.relkind = 'r' from pg_class c where c.oid = d.objid) end);
  if current_setting('server_version_num')::integer < 150000 then
    return query
      select p.pubname::text, c.oid, false, null::smallint[]
        from pg_publication p
       cross join unnest(v_tables) as c (oid)
       where (p.pubupdate or p.pubdelete)
         and (p.puballtables
              or exists (select from pg_publication_rel t where t.prpubid = p.oid and t.prrelid = c.oid));
  else
    return query
      select p.pubname::text, c.oid, t.prqual is not null, t.prattrs::smallint[]
        from pg_publication p
       cross join unnest(v_tables) as c (oid)
        left join pg_publication_rel t on t.prpubid = p.oid and t.prrelid = c.oid
       where (p.pubupdate or p.pubdelete)
         -- A table that a publication for all tables lists is one of its exceptions, which PostgreSQL 19 allows.
         and (p.puballtables <> (t.oid is not null)
              or exists (select from pg_publication_namespace n
                          where n.pnpubid = p.oid and n.pnnspid = 'relay'::regnamespace));
  end if;
end
$$;
comment on function relay.publications is
  'Tables of the schema whose updates or deletes are published; with their row filter and columns, from PostgreSQL 15 on.';

-- PostgreSQL refuses updates and deletes of a published table that has no key, or whose publication has a row filter. The identity
-- "full" allows them, but writes the whole old row to the WAL. So a table has it only while a publication needs it.
--
-- A session that waits for a table's lock makes the writers wait. So only one relay tries at a time, for a fifth of a second. If it
-- fails, it keeps all relays from trying for two seconds.
create or replace function relay.set_identities(back boolean default false) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set lock_timeout = '200ms'
as $$
declare
  v_table record;
begin
  if not pg_try_advisory_xact_lock(hashtextextended('relay.set_identities', 1)) then
    return null;
  end if;
  select * into v_table from relay.identities i
   where i.needs_full and not i.is_full or back and i.is_full and not i.needs_full
   order by i.name limit 1;
  if not found then
    return null;
  end if;
  begin
    execute format('alter table relay.%I replica identity %s', v_table.name,
                   case when v_table.needs_full then 'full' else 'default' end);
    return true;
  exception
    when lock_not_available then
      perform pg_sleep(2);
      return false;
  end;
end
$$;
comment on function relay.set_identities is
  'Give one table the replica identity that its publications need. With "back", also reset an unneeded full identity. Returns true '
  'after a change, false if the table is locked, and null if nothing is left to do or another session is doing it.';

-- Logical replication and many restores copy rows but not sequences. No index covers all ids of the outbox, so only a sample of each large
-- table is read. That is enough, because a sequence that was not copied is behind the sampled ids too.
create or replace function relay.lagging_sequences() returns table (owner text, sequence text, highest bigint)
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
begin
  return query
    select used.owner, used.sequence, used.highest
      from (values
             ('actions', 'actions_id_seq', (select max(id) from relay.actions)),
             ('audit', 'audit_id_seq', (select max(id) from relay.audit)),
             ('cutover_log', 'cutover_log_id_seq', (select max(id) from relay.cutover_log)),
             ('holds', 'holds_id_seq', (select max(id) from relay.holds)),
             ('moves', 'moves_nth_seq', (select max(nth) from (select nth from relay.moves limit 1000) first)),
             ('replays', 'replays_id_seq', (select max(id) from relay.replays)),
             ('shadow_jobs', 'shadow_jobs_id_seq', (select max(id) from (select id from relay.shadow_jobs limit 1000) first)),
             ('withdrawn', 'withdrawn_nth_seq', (select max(nth) from relay.withdrawn)),
             ('outbox', 'outbox_id_seq',
              (select max(id)
                 from ((select id from relay.outbox where run_at is null limit 1000)
                       union all (select id from relay.outbox where run_at < 'infinity' limit 1000)
                       union all (select id from relay.outbox where run_at = 'infinity' limit 1000)
                       union all (select upto from relay.stuck_keys limit 1000)
                       union all (select id from relay.ledger limit 1000)
                       union all select max(id) from relay.arrived
                       union all select max(id) from relay.handovers) first))
           ) used (owner, sequence, highest)
     where used.highest > coalesce(pg_sequence_last_value(('relay.' || used.sequence)::regclass), 0);
end
$$;
comment on function relay.lagging_sequences() is 'The sequences that are behind the ids in their tables, each with the highest id found.';

-- A sequence is not replicated, and a restored one may be older than the rows. New messages would then come before old ones.
create or replace function relay.advance_ids() returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
declare
  v_lagging record;
  v_highest bigint;
begin
  -- Nobody may draw an id between the look and the step.
  lock table relay.outbox in share row exclusive mode;
  for v_lagging in select * from relay.lagging_sequences() where owner <> 'outbox' loop
    execute format('lock table relay.%I in share row exclusive mode', v_lagging.owner);
    execute format('select setval($1, greatest(max(%I), pg_sequence_last_value($1))) from relay.%I',
                   split_part(substr(v_lagging.sequence, length(v_lagging.owner) + 2), '_', 1), v_lagging.owner)
      using ('relay.' || v_lagging.sequence)::regclass;
  end loop;
  select max(ids.id) into v_highest
    from (select id from relay.outbox
          union all select id from relay.dead
          union all select max(batch) from relay.history_batches
          union all select upto from relay.stuck_keys
          union all select id from relay.ledger
          union all select unnest(m.ids) from relay.moves m
          union all select id from relay.arrived
          union all select id from relay.handovers) ids;
  if v_highest > coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0) then
    return setval('relay.outbox_id_seq', v_highest);
  end if;
  return null;
end
$$;
comment on function relay.advance_ids() is
  'Advance all sequences past the ids in use. Returns the highest message id, or null if its sequence was not behind.';

-- Logical replication copies no DDL, and a subscriber stops at a row for a table that it lacks. So while this is true, no daily
-- table is made or dropped.
create or replace function relay.is_replicating() returns boolean
language sql stable set search_path = pg_catalog, pg_temp
return exists (select from pg_index i where i.indexrelid = to_regclass('relay.outbox_replication') and i.indisreplident);
comment on function relay.is_replicating is 'True between "relay replication prepare" and "relay replication finish".';
