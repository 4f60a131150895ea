-- Creates the group roles if they are missing, and grants their privileges. The schema's owner can safely run it again.
do $grants$
declare
  v_table regclass;
  v_function regprocedure;
  v_rights text;
  v_role text;
begin
  foreach v_role in array array['relay_writer', 'relay_worker', 'relay_viewer', 'relay_operator', 'relay_consumer'] loop
    begin
      if not exists (select from pg_catalog.pg_roles where rolname = v_role) then
        execute pg_catalog.format('create role %I nologin', v_role);
      end if;
    exception
      when insufficient_privilege then
        raise notice 'role % was not created: this needs CREATEROLE', v_role;
      when duplicate_object or unique_violation then
        null;
    end;
  end loop;
  -- Functions are executable by PUBLIC by default, and a restore can bring that default back.
  revoke execute on all functions in schema relay from public;
  grant execute on function relay.publish, relay.enqueue, relay.hash_of, relay.bucket_of, relay.names_sinks, relay.keyless_tables,
                            relay.unnamed_headers, relay.schema_version, relay.as_json
     to public;
  -- Only an upgrade from schema 2 leaves these functions: see upgrades/0016_waiting.sql.
  for v_function in
    select p.oid from pg_catalog.pg_proc p where p.pronamespace = 'relay'::regnamespace and p.proname in ('publish_v1', 'enqueue_v1')
  loop
    execute pg_catalog.format('grant execute on function %s to public', v_function);
  end loop;
  if exists (select from pg_catalog.pg_roles where rolname = 'relay_writer') then
    grant usage on schema relay to relay_writer;
    -- Granted by column: a writer who set `shard` could keep its message from ever being sent.
    grant insert (sink, kind, key, payload, body, headers, message_id, run_at, max_attempts, dedupe_key, expires_at,
                  on_duplicate, max_wait, priority)
       on relay.outbox to relay_writer;
    grant insert on relay.debezium_outbox to relay_writer;
    grant select on relay.head_starts to relay_writer;
    grant insert on relay.own_delayed_jobs to relay_writer;
    grant insert (adoption, source, job) on relay.shadow_jobs to relay_writer;
    -- Locking a row needs UPDATE on some column.
    grant select, delete, insert (adoption, source, job_id, job), update (reserved_at) on relay.own_reserved_jobs to relay_writer;
    grant execute on function relay.publish, relay.enqueue, relay.hash_of, relay.accept_debezium, relay.read_properties,
                              relay.shadow_job, relay.cancel, relay.reschedule, relay.publish_with_priority,
                              relay.enqueue_with_priority, relay.cancel_task
       to relay_writer;
    grant execute on function relay.find_job, relay.cancel_job, relay.reschedule_job, relay.has_scheduled_jobs, relay.is_unattended
       to relay_writer;
    grant execute on function relay.job_state, relay.cancel_kind, relay.reschedule_kind to relay_writer;
    grant execute on function relay.note_source_tables, relay.wake_adoption, relay.capture to relay_writer;
    -- relay_consumer does not get these functions, because relay.store_failure can write a message to any sink.
    grant execute on function relay.store_failure, relay.is_key_waiting to relay_writer;
    grant usage on sequence relay.outbox_id_seq to relay_writer;
  end if;
  if exists (select from pg_catalog.pg_roles where rolname = 'relay_worker') then
    grant usage on schema relay to relay_worker;
    for v_table, v_rights in
      select c.oid::regclass, case when c.relkind <> 'v' and c.relname not in ('migrations', 'audit', 'actions', 'ended_sessions')
                                   then 'select, insert, update, delete'
                                   else 'select' end
        from pg_catalog.pg_class c
       where c.relnamespace = 'relay'::regnamespace and c.relkind in ('r', 'p', 'v')
    loop
      execute pg_catalog.format('grant %s on %s to relay_worker', v_rights, v_table);
    end loop;
    grant insert (os_user, host, run, command, filter, changed, reason) on relay.audit to relay_worker;
    -- `relay erase` deletes the actions that name an erased value.
    grant delete on relay.actions to relay_worker;
    grant select, delete, insert (adoption, source, job_id, job), update (reserved_at) on relay.own_reserved_jobs to relay_worker;
    grant insert on relay.own_delayed_jobs to relay_worker;
    grant execute on function relay.hash_of, relay.set_identities, relay.publications, relay.routes_digest, relay.advance_ids,
                              relay.remember, relay.add_token, relay.newly_claimed, relay.keep_ledger, relay.shadow_job,
                              relay.keep_history, relay.prune_history, relay.open_claims
       to relay_worker;
    grant execute on function relay.lagging_sequences, relay.shard_of to relay_worker;
    grant execute on function relay.settle_delivered, relay.size_of, relay.returned_after, relay.first_stuck_keys, relay.take_allowance
       to relay_worker;
    grant execute on function relay.take_rows, relay.take_shards, relay.shards_if_running, relay.first_prioritized, relay.weight_of,
                              relay.cut_by_size, relay.common_length, relay.holds_of, relay.send_limit, relay.read_batch, relay.may_claim
       to relay_worker;
    grant execute on function relay.like_of, relay.matches, relay.unclaimed, relay.withdraw, relay.set_run_at, relay.cancel,
                              relay.reschedule, relay.hold_of, relay.publish_with_priority, relay.enqueue_with_priority,
                              relay.cancel_task
       to relay_worker;
    grant execute on function relay.run_schedule, relay.note_source_tables to relay_worker;
    grant execute on function relay.store_failure, relay.store_job_failure, relay.is_key_waiting, relay.add_attempt to relay_worker;
    grant execute on function relay.job_state, relay.cancel_kind, relay.reschedule_kind, relay.is_job_id, relay.job_ids
       to relay_worker;
    grant usage on sequence relay.outbox_id_seq to relay_worker;
  end if;
  -- Tables and columns are listed explicitly, so that new ones are hidden by default. The list must not include payloads, bodies, headers,
  -- native jobs or exception messages.
  for v_role in select rolname from pg_catalog.pg_roles where rolname in ('relay_viewer', 'relay_operator') order by 1 loop
    execute pg_catalog.format($viewer$
      grant usage on schema relay to %1$I;
      grant select on relay.migrations, relay.sinks, relay.routes, relay.handovers, relay.claims, relay.stuck_keys,
                      relay.destinations, relay.paces, relay.live_relays, relay.figures, relay.figures_minutes,
                      relay.cutovers, relay.cutover_log, relay.cutover_samples, relay.native_sessions, relay.audit, relay.running_jobs
         to %1$I;
      grant select (id, sink, kind, key, header, reason, role, since, until) on relay.holds to %1$I;
      grant select (id, name, filter, counted, is_exact, person, reason, counted_at, confirmed_at, runner, changed_at, outcome, error,
                    finished_at)
         on relay.actions to %1$I;
      grant select (place, id, sink, shard, kind, key, message_id, dedupe_key, state, run_at, expires_at, attempts, last_error,
                    created_at)
         on relay.messages to %1$I;
      grant select (ctid, sink, key, run_at, past_errors, hold, destination, priority, failed_attempts) on relay.outbox to %1$I;
      grant select (id, sink, kind, key, message_id, dedupe_key, attempts, error, past_errors, created_at, died_at, expires_at,
                    expired, priority, failed_attempts)
         on relay.dead to %1$I;
      grant select (batch, sink, claimed_at, delivered_at, worker, ids, message_ids, kinds, keys, created_ats, destinations,
                    positions, failures)
         on relay.history_batches to %1$I;
      grant select (name, cron, timezone, kind, next_tick, last_tick, error, service) on relay.schedules to %1$I;
      grant select on relay.schedule_pauses, relay.source_tables, relay.triggered_tables, relay.adoption_owners to %1$I;
      grant select on relay.message_id_styles to %1$I;
      grant execute on function relay.like_of to %1$I;
    $viewer$, v_role);
  end loop;
  if exists (select from pg_catalog.pg_roles where rolname = 'relay_operator') then
    grant select, delete on relay.outbox, relay.dead, relay.arrived to relay_operator;
    grant select on relay.messages, relay.holds, relay.actions to relay_operator;
    grant select (headers) on relay.history_batches to relay_operator;
    -- A requeue locks the dead row, and copies it to the outbox. The lock needs UPDATE on some column of relay.dead. `shard` is harmless,
    -- because a requeue ignores it.
    grant insert (id, sink, kind, key, payload, body, headers, message_id, due_at, max_attempts, dedupe_key, deaths, prior_tokens,
                  last_error, past_errors, created_at, expires_at, copies, priority, failed_attempts, error_texts),
          update (run_at, due_at, destination, hold, headers, expires_at, returned_xid)
       on relay.outbox to relay_operator;
    grant update (shard) on relay.dead to relay_operator;
    grant insert, update on relay.stuck_keys to relay_operator;
    grant insert on relay.withdrawn to relay_operator;
    grant update (cancelled_at) on relay.running_jobs to relay_operator;
    grant insert (sink, kind, key, header, header_values, reason, until), update (until), delete on relay.holds to relay_operator;
    grant update (paused_at, paused_reason) on relay.sinks to relay_operator;
    grant update (next_tick, next_local, error) on relay.schedules to relay_operator;
    grant insert (name, reason), update (reason), delete on relay.schedule_pauses to relay_operator;
    grant execute on function relay.run_schedule to relay_operator;
    grant update (share, changed_at) on relay.cutovers to relay_operator;
    grant insert (adoption, step, share, person, details) on relay.cutover_log to relay_operator;
    grant insert, update, delete on relay.actions to relay_operator;
    grant select, insert, delete on relay.ended_sessions to relay_operator;
    grant insert (os_user, host, run, command, filter, changed, reason) on relay.audit to relay_operator;
    grant execute on function relay.matches, relay.unclaimed, relay.newly_claimed, relay.withdraw, relay.set_run_at
       to relay_operator;
    grant select on sequence relay.outbox_id_seq to relay_operator;
  end if;
  if exists (select from pg_catalog.pg_roles where rolname = 'relay_consumer') then
    grant usage on schema relay to relay_consumer;
    grant execute on function relay.first_delivery(text, text), relay.first_delivery(text, text, interval) to relay_consumer;
  end if;
  revoke usage on sequence relay.outbox_id_seq from public;
  grant select on sequence relay.listeners, relay.notify_budget to public;
end
$grants$
