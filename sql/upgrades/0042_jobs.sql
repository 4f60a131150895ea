-- Failed attempts, paused schedules, the states of jobs, and scan bounds.

alter table relay.outbox add failed_attempts jsonb, add error_texts jsonb,
  alter failed_attempts set statistics 0, alter error_texts set statistics 0;
alter table relay.dead add failed_attempts jsonb, add error_texts jsonb,
  alter failed_attempts set statistics 0, alter error_texts set statistics 0;
comment on column relay.dead.failed_attempts is 'As in relay.outbox.';
comment on column relay.dead.error_texts is 'As in relay.outbox. Grant it like the payload.';

alter table relay.schedules add column moved_at timestamptz, add column next_local text;
create index concurrently if not exists schedules_moved on relay.schedules ((greatest(moved_at, last_tick)));
comment on column relay.schedules.moved_at is 'The time of its last change. If that lies ahead, the clock has gone back.';

create table relay.schedule_pauses (
  name      text primary key,
  reason    text not null,
  paused_at timestamptz not null default clock_timestamp()
);
comment on table relay.schedule_pauses is 'The paused schedules: relay schedules pause.';

create table relay.configurations (
  digest      bytea primary key,
  replaced_at timestamptz
);
comment on table relay.configurations is 'A hash of the sinks, routes and schedules of each apply, for relay apply --unless-replaced.';

create table relay.dedupe_locks (
  digest bigint primary key
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
comment on table relay.dedupe_locks is
  'Always empty. A writer inserts and deletes a row, so that other writers of its dedupe_key wait for its transaction.';
comment on column relay.dedupe_locks.digest is 'The hash of the sink and the dedupe_key.';

alter table relay.outbox add column returned_xid bigint;
comment on column relay.outbox.returned_xid is 'The transaction that last made the message ready under an old id.';
alter table relay.stuck_keys add column created_xid bigint;
alter table relay.stuck_keys alter column created_xid set default pg_current_xact_id()::text::bigint;
comment on column relay.stuck_keys.created_xid is 'The transaction that made the key stuck; null before schema 42.';

create index concurrently if not exists outbox_job_ids on relay.outbox (message_id)
  where pg_catalog.substring(pg_catalog.uuid_send(message_id), 7, 2) operator(pg_catalog.=) '\x40b5';
create index concurrently if not exists dead_job_ids on relay.dead (message_id)
  where pg_catalog.substring(pg_catalog.uuid_send(message_id), 7, 2) operator(pg_catalog.=) '\x40b5';

create index concurrently if not exists outbox_newly_returned on relay.outbox (sink collate "C", returned_xid)
  where (run_at is null and returned_xid is not null) is true;
create index concurrently if not exists stuck_keys_by_xid on relay.stuck_keys (sink collate "C", (coalesce(created_xid, 0)));

-- The functions are installed here.

create trigger place before insert or update on relay.schedules for each row execute function relay.place_schedule();
create trigger stamp_returned after update of run_at, due_at, sink, shard on relay.outbox for each row
  when (new.run_at is null
        and (old.run_at is not null or old.sink <> new.sink or old.shard <> new.shard or old.due_at is null and new.due_at is not null)
        and new.returned_xid is distinct from pg_current_xact_id()::text::bigint)
  execute function relay.stamp_returned();
create or replace trigger route_2_special before insert on relay.outbox for each row
  when (num_nonnulls(new.dedupe_key, new.run_at, new.on_duplicate, new.max_wait, new.claim_token, new.due_at) > 0 or new.sink like '%,%')
  execute function relay.route_special();

-- A role that settles with individual grants keeps settling, and keeps storing the failures of a broker's jobs.
do $$
declare
  v_function text;
  v_role regrole;
begin
  for v_function, v_role in
    select f.new, g.grantee
      from (values ('add_attempt', 'relay.remember'::regproc), ('store_job_failure', 'relay.store_failure')) f (new, old)
      join pg_proc p on p.oid = 'relay.remember'::regproc
     cross join aclexplode(p.proacl) g
     where g.grantee not in (0, p.proowner) and has_function_privilege(g.grantee, f.old::oid, 'execute')
  loop
    execute format('grant execute on function relay.%I to %s', v_function, v_role);
  end loop;
end
$$;
