-- Names the feature that each index and trigger of the outbox serves. "\di+ relay.outbox_*" and "\dd relay.*" show the result.
--
-- This file is not part of schema.sql, because an upgrade builds some of these indexes afterwards, and one is temporary.
-- COMMENT takes no lock that blocks writers. Existing comments are not changed.
do $comments$
declare
  v_command pg_catalog.text;
begin
  perform pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
  for v_command in
    select format('comment on %s is %L', uncommented.object, features.comment)
      from (select c.relname, format('index relay.%I', c.relname)
              from pg_index i join pg_class c on c.oid = i.indexrelid
             where i.indrelid = 'relay.outbox'::regclass and i.indisvalid and obj_description(c.oid, 'pg_class') is null
             union all
            select t.tgname, format('trigger %I on relay.outbox', t.tgname)
              from pg_trigger t
             where t.tgrelid = 'relay.outbox'::regclass and obj_description(t.oid, 'pg_trigger') is null) uncommented (name, object)
      join (values
        ('outbox_ready', 'Every message: claims find ready messages here. A plain message is in no other index.'),
        ('outbox_scheduled', 'Schedules and retries: finds the messages that are due next.'),
        ('outbox_returned', 'Schedules and retries: finds messages that are ready again under an id that claims have passed.'),
        ('outbox_newly_returned', 'Schedules and retries: finds those of outbox_returned that a worker has not seen yet.'),
        ('outbox_by_state', 'Schedules, retries and parking: counts the waiting messages of a sink, and finds its due ones.'),
        ('outbox_waiting', 'Order by key: finds the parked messages of a stuck key.'),
        ('outbox_held', 'Unavailable or slow destinations: finds their parked messages. Holds use outbox_on_hold.'),
        ('outbox_on_hold', 'Holds: finds the messages that the hold of an operator has parked.'),
        ('outbox_cdc_key', 'Debezium: always empty. A connector takes it for the key, and would fail at outbox_dedupe.'),
        ('outbox_dedupe', 'Deduplication and debounce: refuses duplicates, and finds a dedupe_key to cancel or reschedule.'),
        ('outbox_expiring', 'Expiry: finds the messages whose expires_at has passed.'),
        ('outbox_turns', 'Priority and fairness: finds the ready messages of each priority and group.'),
        ('outbox_keys', 'Priority and fairness in ordered sinks: finds the earlier messages of a key, which must go first.'),
        ('outbox_jobs', 'Sidekiq: finds a job by its jid, to show, cancel or reschedule it.'),
        ('outbox_tasks', 'Celery: finds a task by its id, to revoke it.'),
        ('outbox_job_ids', 'States of jobs: finds a job by the id that enqueue has returned.'),
        ('outbox_replication', 'Logical replication: the replica identity, until "relay replication finish" drops it.'),
        ('route_3_skipped', 'Replica sessions: explains why a new message cannot be routed there.'),
        ('route_1_match', 'Every message: checks it, chooses its sinks and its shard, and decides whether to wake a relay.'),
        ('route_2_special', 'Fan-out, deduplication, schedules and notifications: the part of an insert that runs as the owner.'),
        ('check_update', 'Every message: applies the checks of an insert to an update.'),
        ('coalesce_duplicates', 'Deduplication and debounce: applies on_duplicate when the writer commits.'),
        ('mark_returned', 'Priority and fairness: lets claims find a message whose priority or group was changed by hand.'),
        ('stamp_returned', 'Schedules and retries: lets claims find a message that an update has made ready.')
      ) features (name, comment) using (name)
  loop
    execute v_command;
  end loop;
end
$comments$
