-- The schema of a new database. To create it, run `relay migrate`, which also installs functions/ and grants the privileges of
-- database/grants.sql. Each change to this file needs a step in upgrades/ that gives an existing database the same result.
--
-- relay.outbox holds only the messages that have yet to be delivered. It has no status column, because an indexed status would make every
-- claim rewrite the indexes. A message's state follows from run_at and relay.claims:
--
--   ready      run_at is null
--   claimed    run_at is null, and a row of relay.claims lists the message's id
--   scheduled  run_at is a point in time
--   parked     run_at is infinity: the message waits for an earlier one of its key, for a destination, or for a hold
--
-- Columns that may quote a key or a payload have no planner statistics, where `relay erase` could not reach them.

-- A role that may not create schemas can be given an empty one.
do $$
begin
  if to_regnamespace('relay') is null then
    create schema relay;
  end if;
end
$$;
comment on schema relay is 'Outbox relay: messages on their way to a broker.';

create table relay.migrations (
  version     integer primary key,
  name        text not null,
  applied_at  timestamptz not null default clock_timestamp()
);
comment on table relay.migrations is
  'One row with the oldest schema whose relays may run. relay.schema_version() returns the version of the schema.';
comment on column relay.migrations.version is 'A release refuses the database if its own schema version is lower.';
comment on column relay.migrations.name is 'The name of the upgrade to that version.';
comment on column relay.migrations.applied_at is 'When this row was written.';

-- This list is empty in a new database: see upgrades/0051_one_copy.sql.
create function relay.keyless_tables() returns bigint[]
language sql stable set search_path = pg_catalog, pg_temp
return '{}'::bigint[];
comment on function relay.keyless_tables is
  'The hashed names of the tables whose capture trigger was created without a key column before schema 22.';

-- This list is empty in a new database: see upgrades/0052_safe_defaults.sql.
create function relay.unnamed_headers() returns jsonb
language sql stable set search_path = pg_catalog, pg_temp
return '[]'::jsonb;
comment on function relay.unnamed_headers is
  'The header columns of the capture triggers from before schema 52 whose arguments do not name them yet.';


-- The configuration, which `relay apply` writes ---------------------------------------------------------------------------------------

create table relay.sinks (
  name             text primary key check (name ~ '^[a-z0-9_-]{1,63}$'),
  shards           smallint not null default 0 check (shards between 0 and 1024),
  max_attempts     integer not null default 20 check (max_attempts > 0),
  hand_over        integer check (hand_over > 0),
  strict           boolean not null default false,
  resharding       boolean not null default false,
  paused_at        timestamptz,
  paused_reason    text,
  awaits_consumers boolean not null default false,
  history          interval check (history > '0'),
  fair_by          text,
  service          text,
  converting       boolean not null default false,
  check ((paused_at is null) = (paused_reason is null))
);
comment on table relay.sinks is 'The configured sinks, written by "relay apply".';
comment on column relay.sinks.name is 'Name in the configuration file.';
comment on column relay.sinks.shards is 'The number of shards. 0 means that the sink is unordered, and all its messages are in shard 0.';
comment on column relay.sinks.max_attempts is 'The default for messages that do not set max_attempts.';
comment on column relay.sinks.hand_over is
  'How many seconds early a scheduled message may be sent to a broker that delays it. If null, the relay waits.';
comment on column relay.sinks.strict is 'True: transactions that write one key wait for each other, so that ids commit in order.';
comment on column relay.sinks.resharding is 'True: "relay reshard" is moving its messages, and nothing of it is claimed.';
comment on column relay.sinks.paused_at is 'When the sink was paused, or null if it is not paused.';
comment on column relay.sinks.paused_reason is 'Why, in the words of whoever paused it.';
comment on column relay.sinks.awaits_consumers is 'True: a hand-over from this sink also waits for its consumer groups.';
comment on column relay.sinks.history is 'The minimum time for which delivered messages are kept. Null if the sink keeps no history.';
comment on column relay.sinks.fair_by is 'Template for the group of a new message, such as {header.tenant}; null = no groups.';
comment on column relay.sinks.service is 'The service that owns the sink and its routes. Null for the files that name no service.';
comment on column relay.sinks.converting is 'True: it is resharding because it has become ordered, and any relay may finish that.';

create table relay.routes (
  kind       text not null check (kind <> ''),
  sink       text not null references relay.sinks (name),
  lo         smallint not null default 0,
  hi         smallint not null default 100,
  shadow     boolean not null default false,
  kind_like  text not null generated always as (
    replace(replace(replace(replace(replace(kind, '\', '\\'), '%', '\%'), '_', '\_'), '*', '%'), '?', '_')
  ) stored,
  primary key (kind, sink, lo),
  check (0 <= lo and lo < hi and hi <= 100)
);
comment on table relay.routes is 'Which kinds go to which sinks. Every matching route applies.';
comment on column relay.routes.kind is 'Pattern: * stands for any run of characters, ? for one.';
comment on column relay.routes.sink is 'Where matching messages go.';
comment on column relay.routes.lo is 'First of the 100 buckets that this route takes.';
comment on column relay.routes.hi is 'One past its last bucket.';
comment on column relay.routes.shadow is 'Has no effect. Relays of schema 50 read it.';
comment on column relay.routes.kind_like is 'The column kind, converted to a LIKE pattern.';

create table relay.schedules (
  name          text primary key,
  cron          text not null,
  timezone      text not null,
  kind          text not null,
  payload       json not null,
  key           text,
  headers       json not null,
  sink          text,
  priority      text not null,
  max_attempts  integer,
  dedupe_key    text,
  on_duplicate  text,
  expires_after interval,
  next_tick     timestamptz not null,
  last_tick     timestamptz,
  retry_at      timestamptz,
  error         text,
  moved_at      timestamptz,
  next_local    text,
  service       text
);
create index schedules_due on relay.schedules ((coalesce(retry_at, next_tick)));
create index schedules_moved on relay.schedules ((greatest(moved_at, last_tick)));
comment on table relay.schedules is 'Messages that relays write at the ticks of cron expressions. From the configuration: relay apply.';
comment on column relay.schedules.next_tick is 'The first tick that is not written yet.';
comment on column relay.schedules.retry_at is 'The time of the next try, if next_tick could not be written.';
comment on column relay.schedules.error is 'Why next_tick could not be written.';
comment on column relay.schedules.moved_at is 'The time of its last change. If that lies ahead, the clock has gone back.';
comment on column relay.schedules.next_local is 'next_tick in ISO 8601, by the zone rules of the host that planned it.';
comment on column relay.schedules.service is 'The service that owns the schedule. Null for the files that name no service.';

-- This table has no foreign key, because an apply replaces the row of a changed schedule.
create table relay.schedule_pauses (
  name      text primary key,
  reason    text not null,
  paused_at timestamptz not null default clock_timestamp()
);
comment on table relay.schedule_pauses is 'The paused schedules: relay schedules pause.';

create table relay.configurations (
  digest      bytea primary key,
  replaced_at timestamptz,
  service     text
);
comment on table relay.configurations is 'A hash of the sinks, routes and schedules of each apply, for relay apply --unless-replaced.';
comment on column relay.configurations.service is 'The service that was applied. Null for the files that name no service.';

create table relay.adoption_owners (
  name         text primary key,
  service      text not null,
  source_table text
);
comment on table relay.adoption_owners is 'The adoptions of named services. All others belong to the files that name no service.';
comment on column relay.adoption_owners.source_table is
  'The schema and the table that it reads. Null if the file has dropped the adoption.';


-- Messages ----------------------------------------------------------------------------------------------------------------------------

-- The table has no primary key, so that a claim has exactly one index to choose, whatever the statistics say. vacuum_truncate is off,
-- because shrinking the file needs an exclusive lock, and a queue grows back at once. relay.route() validates each row.
create table relay.outbox (
  id              bigint generated always as identity,
  sink            text not null,
  shard           smallint not null,
  kind            text not null,
  key             text,
  payload         json,
  body            bytea,
  headers         jsonb,
  message_id      uuid not null default gen_random_uuid(),
  run_at          timestamptz,
  due_at          timestamptz,
  attempts        integer not null default 0,
  max_attempts    integer,
  dedupe_key      text,
  prior_tokens    uuid[],
  last_error      text,
  past_errors     text[],
  created_at      timestamptz not null default clock_timestamp(),
  deaths          smallint,
  destination     text,
  native          json,
  expires_at      timestamptz,
  on_duplicate    text,
  max_wait        interval,
  copies          smallint,
  hold            bigint,
  claim_token     uuid,
  priority        text,
  fair_group      integer,
  failed_attempts jsonb,
  error_texts     jsonb,
  returned_xid    bigint
) with (
  autovacuum_vacuum_scale_factor = 0.02,
  autovacuum_vacuum_threshold = 2000,
  autovacuum_vacuum_insert_scale_factor = 0.1,
  autovacuum_analyze_scale_factor = 0.1,
  autovacuum_vacuum_cost_delay = 0,
  vacuum_truncate = off
);
alter table relay.outbox
  alter key set statistics 0, alter body set statistics 0, alter headers set statistics 0, alter dedupe_key set statistics 0,
  alter last_error set statistics 0, alter past_errors set statistics 0, alter destination set statistics 0,
  alter failed_attempts set statistics 0, alter error_texts set statistics 0;
comment on table relay.outbox is 'Pending messages, with one row per message and sink. A row is deleted when its message is delivered.';
comment on column relay.outbox.id is 'Order of insertion. Ids may commit out of order.';
comment on column relay.outbox.sink is
  'The sink that delivers the message. If omitted, the routes choose it. "unrouted" means that no route matched.';
comment on column relay.outbox.shard is 'The shard of the message, or 0 in an unordered sink. Set by the trigger.';
comment on column relay.outbox.kind is 'The type of the message, such as order.created or SendReceipt.';
comment on column relay.outbox.key is 'Ordering key; null = no order.';
comment on column relay.outbox.payload is 'JSON text; reaches the broker byte for byte.';
comment on column relay.outbox.body is 'Anything that is not JSON, instead of a payload.';
comment on column relay.outbox.headers is 'A JSON object with metadata for the consumer.';
comment on column relay.outbox.message_id is 'Idempotency key: the same on every copy that is ever sent.';
comment on column relay.outbox.run_at is
  'The earliest time to send the message. Null means now, and infinity means that the relay has parked it.';
comment on column relay.outbox.due_at is
  'When the message became due, for example after a delay or a requeue. Null if it has been due since its insert.';
comment on column relay.outbox.attempts is 'The number of failed attempts. Outages of the broker do not count.';
comment on column relay.outbox.max_attempts is
  'The number of attempts after which the message is dead. If null, the setting of its sink applies.';
comment on column relay.outbox.dedupe_key is
  'Deduplication key. By default, a message is dropped if one of its kind with this value waits in its sink. See on_duplicate.';
comment on column relay.outbox.prior_tokens is
  'The tokens of earlier claims whose outcome is unknown. If set, the broker may already have the message.';
comment on column relay.outbox.last_error is 'The latest error, or other reason why the message was not delivered.';
comment on column relay.outbox.past_errors is 'Earlier errors, oldest first. Both retries and requeues from relay.dead add entries.';
comment on column relay.outbox.created_at is 'When it was written.';
comment on column relay.outbox.deaths is
  'The number of relay or sink crashes while this message was claimed, including expired leases. Null means none.';
comment on column relay.outbox.destination is
  'Unavailable destination that the message waits for (run_at is infinity), or that it probes (run_at is null).';
comment on column relay.outbox.native is 'The original row of a job that a cut-over has moved, so that a rollback can restore it.';
comment on column relay.outbox.expires_at is 'After this time, the message is moved to relay.dead as expired instead of being sent.';
comment on column relay.outbox.on_duplicate is
  'How the message is merged with pending messages that have its dedupe_key: keep, replace or debounce. drop means the same as null.';
comment on column relay.outbox.max_wait is 'The longest time after created_at for which a debounce can postpone the message.';
comment on column relay.outbox.copies is 'The number of sinks to which the message was written. Null means one.';
comment on column relay.outbox.hold is 'The id of the hold (relay.holds) for which the message is parked.';
comment on column relay.outbox.claim_token is 'Always null. The insert triggers request a notification through this column.';
comment on column relay.outbox.priority is 'urgent, high, normal or low; null = normal.';
comment on column relay.outbox.fair_group is
  'A hash of the fairness group, computed by the trigger from relay.sinks.fair_by. Null if there is no group.';
comment on column relay.outbox.failed_attempts is
  'The latest twenty failed attempts, oldest first. An entry without "failure" had the same error as the next entry.';
comment on column relay.outbox.error_texts is
  'Tracebacks that include exception messages, if the sink allows them. Restrict access as for the payload.';
comment on column relay.outbox.returned_xid is 'The transaction that last made the message ready under an old id.';

create table relay.claims (
  token        uuid constraint claims_by_token primary key,
  sink         text not null,
  shards       smallint[],
  counts       integer[],
  worker       text not null,
  claimed_at   timestamptz not null,
  locked_until timestamptz not null,
  ids          bigint[] not null,
  created_xid  bigint not null default pg_current_xact_id()::text::bigint,
  check ((shards is null) = (counts is null) and cardinality(shards) = cardinality(counts))
) with (
  fillfactor = 50,
  autovacuum_vacuum_scale_factor = 0,
  autovacuum_vacuum_threshold = 500,
  autovacuum_vacuum_cost_delay = 0,
  vacuum_truncate = off
);
-- Compressing the ids of a large batch would cost the server a tenth of the whole claim.
alter table relay.claims alter column ids set storage external;
create index claims_by_sink on relay.claims (sink);
create index claims_by_xid on relay.claims (created_xid, sink collate "C");
comment on table relay.claims is 'The claimed batches and their leases. Each batch is one row, so renewing a lease is one small update.';
comment on column relay.claims.token is 'The unique id of the claim. A worker needs it to renew or settle the claim.';
comment on column relay.claims.sink is 'Sink of the messages.';
comment on column relay.claims.shards is 'The claimed shards of an ordered sink, or null for an unordered sink.';
comment on column relay.claims.counts is 'How many of the messages are in each of the shards.';
comment on column relay.claims.worker is 'The worker that holds the claim: its host, process id, a random id of the relay, and its thread.';
comment on column relay.claims.claimed_at is 'When the claim was made.';
comment on column relay.claims.locked_until is 'When the lease expires, unless it is renewed.';
comment on column relay.claims.ids is 'The ids of the claimed messages, grouped by shard. No other worker may send them.';
comment on column relay.claims.created_xid is 'The id of the transaction that inserted the claim.';

create type relay.claimed_message as (
  place tid, id bigint, kind text, key text, payload json, body bytea, headers jsonb, message_id uuid, attempt integer,
  created_at timestamptz, prior_tokens uuid[], max_attempts integer, deaths smallint, unread bigint, destination text, hold bigint,
  expired boolean, scheduled_for timestamptz, shard smallint, send_limit bigint, facts json);
comment on type relay.claimed_message is 'A message of a new claim. The last row of a result is no message, and has only "facts".';

-- Every message that is parked behind its key has a row here. Keys with equal hashes are easy to make, so the primary key includes a
-- cryptographic digest. A trigger writes it, because PostgreSQL 18 refuses a generated column in the key of a published table.
create table relay.stuck_keys (
  sink        text not null,
  key_hash    bigint not null,
  key         text not null,
  upto        bigint not null,
  retry_at    timestamptz,
  reason      text,
  since       timestamptz not null default clock_timestamp(),
  key_digest  bytea not null,
  destination text,
  hold        bigint,
  created_xid bigint default pg_current_xact_id()::text::bigint,
  primary key (sink, key_hash, key_digest)
) with (fillfactor = 70, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
alter table relay.stuck_keys alter key set statistics 0, alter reason set statistics 0, alter destination set statistics 0;
create index stuck_keys_due on relay.stuck_keys (retry_at) where retry_at is not null;
create index stuck_keys_held on relay.stuck_keys (sink, destination, key_hash) where destination is not null;
create index stuck_keys_on_hold on relay.stuck_keys (hold) where hold is not null;
create index stuck_keys_by_state on relay.stuck_keys (
  (case when retry_at is null then 'blocked_keys' when hold is null then 'stuck_keys' else 'held_keys' end), sink)
 where (upto is not null) is true;
create index stuck_keys_by_age on relay.stuck_keys (sink, destination, upto)
 where destination is not null;
create index stuck_keys_by_xid on relay.stuck_keys (sink collate "C", (coalesce(created_xid, 0)));
comment on table relay.stuck_keys is 'Keys of ordered sinks whose first message is not delivered yet.';
comment on column relay.stuck_keys.sink is 'Ordered sink.';
comment on column relay.stuck_keys.key_hash is 'Hash of the key, by which its waiting messages are found.';
comment on column relay.stuck_keys.key is 'The key.';
comment on column relay.stuck_keys.upto is 'Messages of the key with a higher id must wait.';
comment on column relay.stuck_keys.retry_at is
  'When the next parked message is released. Null if the key is blocked until an operator releases it.';
comment on column relay.stuck_keys.reason is 'Why its first message was not delivered.';
comment on column relay.stuck_keys.since is 'When the key became stuck.';
comment on column relay.stuck_keys.key_digest is
  'The SHA-256 of the key. The primary key uses it, because the key itself may be too long to index.';
comment on column relay.stuck_keys.destination is 'Unavailable destination of its first message; null = the message itself failed.';
comment on column relay.stuck_keys.hold is 'The hold that its first waiting message waits for.';
comment on column relay.stuck_keys.created_xid is 'The transaction that made the key stuck; null before schema 42.';

-- A stuck key may wait for the very message that a writer cancels. An update of relay.stuck_keys would make a settle wait for the writer's
-- transaction, so the writer leaves a row here, and a relay does the update.
create table relay.withdrawn (
  nth      bigint generated always as identity primary key,
  sink     text not null,
  key_hash bigint not null,
  id       bigint not null
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.withdrawn is
  'Messages of stuck keys that were cancelled or rescheduled. A relay reads these rows to release the keys.';
comment on column relay.withdrawn.nth is 'The order in which the rows were added.';
comment on column relay.withdrawn.sink is 'As in relay.stuck_keys.';
comment on column relay.withdrawn.key_hash is 'As in relay.stuck_keys.';
comment on column relay.withdrawn.id is 'The id of the message in relay.outbox.';

create table relay.dead (
  id              bigint primary key,
  sink            text not null,
  shard           smallint not null,
  kind            text not null,
  key             text,
  payload         json,
  body            bytea,
  headers         jsonb,
  message_id      uuid not null,
  attempts        integer not null,
  max_attempts    integer,
  dedupe_key      text,
  prior_tokens    uuid[],
  error           text not null,
  past_errors     text[],
  created_at      timestamptz not null,
  died_at         timestamptz not null default clock_timestamp(),
  deaths          smallint,
  expires_at      timestamptz,
  copies          smallint,
  expired         boolean not null default false,
  priority        text,
  failed_attempts jsonb,
  error_texts     jsonb
);
alter table relay.dead
  alter key set statistics 0, alter body set statistics 0, alter headers set statistics 0, alter dedupe_key set statistics 0,
  alter error set statistics 0, alter past_errors set statistics 0, alter failed_attempts set statistics 0,
  alter error_texts set statistics 0;
create index dead_by_sink on relay.dead (sink, id);
create index dead_expired on relay.dead (sink) where expired;
create index dead_not_expired on relay.dead (sink, id) where not expired;
create index dead_by_dedupe_key on relay.dead (sink, dedupe_key) where dedupe_key is not null;
create index dead_job_ids on relay.dead (message_id)
  where pg_catalog.substring(pg_catalog.uuid_send(message_id), 7, 2) operator(pg_catalog.=) '\x40b5';
comment on table relay.dead is 'Messages that have failed permanently or expired. They stay until an operator requeues or discards them.';
comment on column relay.dead.id is 'The id that it had in relay.outbox, and gets back when it is requeued.';
comment on column relay.dead.sink is 'Where it should have gone.';
comment on column relay.dead.shard is 'As in relay.outbox.';
comment on column relay.dead.kind is 'As in relay.outbox.';
comment on column relay.dead.key is 'As in relay.outbox.';
comment on column relay.dead.payload is 'As in relay.outbox.';
comment on column relay.dead.body is 'As in relay.outbox.';
comment on column relay.dead.headers is 'As in relay.outbox.';
comment on column relay.dead.message_id is 'As in relay.outbox.';
comment on column relay.dead.attempts is 'The number of failed attempts.';
comment on column relay.dead.max_attempts is 'As in relay.outbox.';
comment on column relay.dead.dedupe_key is 'As in relay.outbox.';
comment on column relay.dead.prior_tokens is 'As in relay.outbox: kept, so that a requeued message is still fenced.';
comment on column relay.dead.error is 'The final error.';
comment on column relay.dead.past_errors is 'Earlier errors, oldest first, as in relay.outbox.';
comment on column relay.dead.created_at is 'When the message was written.';
comment on column relay.dead.died_at is 'When the message was moved to this table.';
comment on column relay.dead.deaths is 'As in relay.outbox.';
comment on column relay.dead.expires_at is 'As in relay.outbox.';
comment on column relay.dead.copies is 'As in relay.outbox.';
comment on column relay.dead.expired is 'True: it was given up because expires_at had passed.';
comment on column relay.dead.priority is 'As in relay.outbox.';
comment on column relay.dead.failed_attempts is 'As in relay.outbox.';
comment on column relay.dead.error_texts is 'As in relay.outbox. Grant it like the payload.';

-- An operator who has requeued a message wants to know if it was not sent again, but its row in relay.outbox is gone by then.
create table relay.arrived (
  id          bigint primary key,
  sink        text not null,
  message_id  uuid not null,
  found_at    timestamptz not null default clock_timestamp()
);
comment on table relay.arrived is 'Messages that were not sent again, because the broker had them from an earlier claim. Kept for a day.';
comment on column relay.arrived.id is 'The id that it had in relay.outbox.';
comment on column relay.arrived.sink is 'Where it had arrived.';
comment on column relay.arrived.message_id is 'As in relay.outbox.';
comment on column relay.arrived.found_at is 'When a relay found that the broker already had the message.';

create table relay.destinations (
  sink         text not null,
  destination  text not null check (octet_length(destination) <= 2000),
  reason       text not null,
  since        timestamptz not null default clock_timestamp(),
  retry_at     timestamptz,
  failures     integer not null default 1,
  primary key (sink, destination)
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
alter table relay.destinations alter destination set statistics 0, alter reason set statistics 0;
comment on table relay.destinations is 'Unavailable queues, topics and streams of sinks.';
comment on column relay.destinations.sink is 'Sink.';
comment on column relay.destinations.destination is 'Queue, topic or stream, as the sink names it.';
comment on column relay.destinations.reason is 'The latest error from the broker.';
comment on column relay.destinations.since is 'Since when it is unavailable.';
comment on column relay.destinations.retry_at is
  'When the next probe is due. Null for the only destination of a sink, which the circuit breaker probes instead.';
comment on column relay.destinations.failures is
  'The number of consecutive failed probes. 0 means that the destination works, and its messages are being unparked.';

-- A claim finds the messages that a hold matches, and its settle parks them. So releasing is always safe: the next claim checks again.
create table relay.holds (
  id            bigint generated always as identity primary key,
  sink          text,
  kind          text,
  key           text,
  header        text,
  header_values jsonb[],
  reason        text not null,
  role          text not null default session_user,
  since         timestamptz not null default clock_timestamp(),
  until         timestamptz not null default 'infinity',
  check ((header is null) = (header_values is null))
);
alter table relay.holds alter key set statistics 0, alter header_values set statistics 0, alter reason set statistics 0;
create index holds_by_end on relay.holds (until);
-- A hold is indexed by the hash of its most selective condition: its key, else its header's value, else its kind. A header may have two
-- values, such as "7" and 7. Holds without such a condition, as on a pattern of kinds, are under 0.
create index holds_by_value on relay.holds (
  (case when key is not null then hashtextextended(key, 0)
        when cardinality(header_values) <= 2 then jsonb_hash_extended(header_values[1], 0)
        when kind !~ '[*?]' then hashtextextended(kind, 0)
        else 0 end));
create index holds_by_second_value on relay.holds (jsonb_hash_extended(header_values[2], 0));
comment on table relay.holds is 'Messages that an operator has stopped. All conditions of a row must match; null matches all.';
comment on column relay.holds.id is 'The id of the hold.';
comment on column relay.holds.sink is 'Sink of the messages.';
comment on column relay.holds.kind is 'Pattern: * stands for any run of characters, ? for one.';
comment on column relay.holds.key is 'Ordering key.';
comment on column relay.holds.header is 'Name of a header.';
comment on column relay.holds.header_values is 'The header has one of these values.';
comment on column relay.holds.reason is 'Why, in the words of the operator.';
comment on column relay.holds.role is 'The database role that created the hold.';
comment on column relay.holds.since is 'When the hold was created.';
comment on column relay.holds.until is 'When it ends. Relays then release its messages, and delete this row.';

-- When routes move buckets from one ordered sink to another, the new messages of a key must not overtake its old ones.
create table relay.handovers (
  id         bigint primary key,
  old_sink   text not null,
  old_kinds  text[] not null,
  new_sink   text not null,
  new_kinds  text[] not null,
  reason     text not null,
  buckets    smallint[] not null,
  unsent     smallint[] not null,
  since      timestamptz not null default clock_timestamp(),
  changed_at timestamptz not null default clock_timestamp(),
  next_id    bigint
);
comment on table relay.handovers is 'Buckets whose messages wait in a new sink for earlier ones in the old sink.';
comment on column relay.handovers.id is 'Messages with a lower id went by the old routes, all later ones by the new.';
comment on column relay.handovers.old_kinds is 'The LIKE patterns of the routes that lost the buckets.';
comment on column relay.handovers.new_kinds is 'The LIKE patterns of the routes that gained the buckets.';
comment on column relay.handovers.reason is 'The value of relay.stuck_keys.reason for keys that wait for this hand-over.';
comment on column relay.handovers.buckets is 'The buckets that are still waiting.';
comment on column relay.handovers.unsent is
  'The waiting buckets for which the old sink may still have messages. The others wait for its consumers.';
comment on column relay.handovers.changed_at is 'When a bucket last stopped waiting.';
comment on column relay.handovers.next_id is
  'The next message id in the range that is reserved for relay.store_failure. Null if no range is reserved.';

create table relay.paces (
  sink         text primary key references relay.sinks on delete cascade,
  taken        bigint not null default 0,
  rate         float8,
  slowed_to    float8,
  slowed_at    timestamptz,
  tokens       float8 not null default 'infinity',
  tokens_at    timestamptz not null default clock_timestamp(),
  asked_at     timestamptz,
  answered_at  timestamptz,
  consumed     bigint,
  depth_limit  integer,
  depth        bigint,
  age          float8,
  memory       float8,
  state        text not null default 'unread' check (state in ('unread', 'read', 'too old', 'no memory', 'blind')),
  failure      text,
  failed_since timestamptz,
  shares       json
) with (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.paces is 'Token bucket and window of each sink that has a rate or a window.';
comment on column relay.paces.sink is 'The name of the sink.';
comment on column relay.paces.taken is 'The total number of messages that the limits have allowed so far.';
comment on column relay.paces.rate is 'The configured messages per second, according to the relay that sent last.';
comment on column relay.paces.slowed_to is 'Messages a second during a slow start; null = the whole rate.';
comment on column relay.paces.slowed_at is 'When an outage or throttling last lowered it.';
comment on column relay.paces.tokens is 'Messages that the rate allowed at tokens_at.';
comment on column relay.paces.tokens_at is 'When tokens was last computed. The bucket refills from this time on.';
comment on column relay.paces.asked_at is 'When a relay last began to read the broker.';
comment on column relay.paces.answered_at is 'When a read last ended, also one that failed.';
comment on column relay.paces.consumed is
  'How many of the taken messages are known to be consumed. The rest may be in flight or waiting in the broker.';
comment on column relay.paces.depth_limit is 'The depth of the window, as the relay that read last has it configured.';
comment on column relay.paces.depth is 'Last read: messages that no consumer had taken.';
comment on column relay.paces.age is 'Last read: seconds that the oldest of them had waited.';
comment on column relay.paces.memory is 'Last read: the part of its memory that the broker used, from 0 to 1.';
comment on column relay.paces.state is
  'The state of the window: "read" limits by depth, "blind" is open after prolonged read failures, and all others are closed.';
comment on column relay.paces.failure is 'Why the last read failed; null = it did not.';
comment on column relay.paces.failed_since is 'Since when reads fail.';
comment on column relay.paces.shares is
  'The state of the scheduler for priority and fairness: the current turn, and the credit of each priority and group.';

create table relay.dedupe_locks (
  digest bigint primary key
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
comment on table relay.dedupe_locks is
  'Always empty. A writer inserts and deletes a row, so that other writers of its dedupe_key wait for its transaction.';
comment on column relay.dedupe_locks.digest is 'The hash of the sink and the dedupe_key.';

create table relay.running_jobs (
  relay        text,
  number       bigint,
  sink         text not null,
  id           bigint,
  message_id   uuid not null,
  kind         text not null,
  key          text,
  attempt      integer not null,
  started_at   timestamptz not null,
  valid_until  timestamptz not null,
  cancelled_at timestamptz,
  primary key (relay, number)
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.running_jobs is 'Python jobs that have run for over a second, as their relays report them.';
comment on column relay.running_jobs.relay is 'As the column worker of relay.relays.';
comment on column relay.running_jobs.number is 'Identifies the run within its relay.';
comment on column relay.running_jobs.id is 'Of the message in relay.outbox; null if the message was read from a broker.';
comment on column relay.running_jobs.valid_until is 'After this time the row is left over from a relay that has ended.';
comment on column relay.running_jobs.cancelled_at is 'When an operator cancelled the job. Its relay then stops it.';

create table relay.processed_messages (
  digest        uuid primary key,
  processed_at  timestamptz not null,
  expires_at    timestamptz not null,
  consumer      text not null,
  message_id    text not null
) with (autovacuum_vacuum_scale_factor = 0.05);
comment on table relay.processed_messages is 'The messages that each consumer has applied. Written by relay.first_delivery.';
comment on column relay.processed_messages.digest is 'The first 128 bits of the SHA-256 of consumer and message_id.';
comment on column relay.processed_messages.processed_at is 'The time of the first delivery.';
comment on column relay.processed_messages.expires_at is 'The end of the retention. Later calls delete the row.';
comment on column relay.processed_messages.consumer is 'The name of the consumer.';
comment on column relay.processed_messages.message_id is 'The id of the message.';

create view relay.debezium_outbox as
  select null::uuid as id, null::varchar(255) as aggregatetype, null::varchar(255) as aggregateid,
         null::varchar(255) as type, null::jsonb as payload
   where false;
comment on view relay.debezium_outbox is 'What is inserted here becomes a message. Always empty.';
comment on column relay.debezium_outbox.id is 'Message id.';
comment on column relay.debezium_outbox.aggregatetype is 'Header aggregatetype: what Debezium makes the topic of.';
comment on column relay.debezium_outbox.aggregateid is 'Key.';
comment on column relay.debezium_outbox.type is 'Kind.';
comment on column relay.debezium_outbox.payload is 'Payload; null becomes an empty body.';


-- The history -------------------------------------------------------------------------------------------------------------------------

-- Each column of the messages is one array. Arrays are compressed, and no message needs a tuple header or an index entry of its own.
create table relay.history_batches (
  batch        bigint primary key default pg_catalog.nextval('relay.outbox_id_seq'),
  sink         text not null,
  claimed_at   timestamptz not null,
  delivered_at timestamptz not null default clock_timestamp(),
  worker       text not null,
  bytes        bigint not null,
  ids          bigint[] not null,
  message_ids  uuid[] not null,
  kinds        text[] not null,
  keys         text[] not null,
  payloads     json[] not null,
  bodies       bytea[] not null,
  headers      jsonb[] not null,
  max_attempts integer[] not null,
  created_ats  timestamptz[] not null,
  transactions xid[] not null,
  destinations text[],
  positions    text[],
  failures     jsonb
);
alter table relay.history_batches
  alter message_ids set storage external,
  alter keys set statistics 0, alter bodies set statistics 0, alter headers set statistics 0, alter destinations set statistics 0,
  alter failures set statistics 0;
create index history_by_time on relay.history_batches (sink, delivered_at);
comment on table relay.history_batches is
  'Delivered messages, with one row per settled batch. The view relay.history has one row per message.';
comment on column relay.history_batches.batch is 'Order of the settles. Batches may commit out of order, but not those of a key.';
comment on column relay.history_batches.bytes is 'Size of the claim''s payloads, bodies, headers and keys.';
comment on column relay.history_batches.failures is
  'The attempts, errors and prior tokens of messages that had failed before, keyed by id.';

create view relay.history as
  select b.sink, b.batch, m.*, b.claimed_at, b.delivered_at, b.worker
    from relay.history_batches b
   cross join lateral (
         select pg_catalog.unnest(b.ids) as id, pg_catalog.unnest(b.message_ids) as message_id,
                pg_catalog.unnest(b.kinds) as kind, pg_catalog.unnest(b.keys) as key,
                pg_catalog.unnest(b.payloads) as payload, pg_catalog.unnest(b.bodies) as body,
                pg_catalog.unnest(b.headers) as headers, pg_catalog.unnest(b.max_attempts) as max_attempts,
                pg_catalog.unnest(b.created_ats) as created_at, pg_catalog.unnest(b.destinations) as destination,
                pg_catalog.unnest(b.positions) as position) m;
comment on view relay.history is 'Delivered messages of sinks that have a history.';
comment on column relay.history.id is 'The id that it had in relay.outbox.';
comment on column relay.history.destination is 'Topic, queue or stream; null = not known.';
comment on column relay.history.position is 'partition:offset, id in a stream, id in SQS, or jid; null = not known.';

create table relay.replays (
  id          bigint generated always as identity primary key,
  source      text not null,
  target      text not null,
  command     text not null,
  kind_like   text,
  key         text,
  since       timestamptz,
  until       timestamptz,
  last_batch  bigint,
  batch       bigint not null default 0,
  message     bigint not null default 0,
  messages    bigint not null default 0,
  started_at  timestamptz not null default clock_timestamp(),
  changed_at  timestamptz not null default clock_timestamp(),
  finished_at timestamptz
);
alter table relay.replays alter key set statistics 0, alter command set statistics 0;
create unique index replays_unfinished on relay.replays (target) where finished_at is null;
comment on table relay.replays is 'The runs of "relay replay". Progress is saved in the same transaction that writes the messages.';
comment on column relay.replays.id is 'The value of the header relay.replay in the replayed messages.';
comment on column relay.replays.command is 'The command that continues it.';
comment on column relay.replays.last_batch is
  'The last history batch to replay. Null if the replay seeds a new sink, and ends by adding its routes.';
comment on column relay.replays.batch is 'Batches before this one are done.';
comment on column relay.replays.message is 'Of that batch, messages up to this id are done.';
comment on column relay.replays.messages is 'How many it has written.';


-- Relays and their statistics ---------------------------------------------------------------------------------------------------------

create table relay.relays (
  worker         text primary key,
  started_at     timestamptz not null default clock_timestamp(),
  seen_at        timestamptz not null default clock_timestamp(),
  idle_until     timestamptz,
  circuits       jsonb not null default '{}',
  host           text,
  version        text,
  backend_pid    integer,
  sinks          jsonb,
  adoptions      jsonb,
  schema_version integer
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
alter table relay.relays alter circuits set statistics 0, alter adoptions set statistics 0;
comment on table relay.relays is 'Relay processes that run now. Nothing depends on it for correctness.';
comment on column relay.relays.worker is 'The name of the relay: its host, process id, and a random id that changes with each start.';
comment on column relay.relays.started_at is 'When it started.';
comment on column relay.relays.seen_at is 'When the relay last refreshed this row.';
comment on column relay.relays.idle_until is 'Until when the idle relay wants notifications from writers. Null while it is busy and polls.';
comment on column relay.relays.circuits is 'The sinks whose circuit breaker is open, as a map from name to reason.';
comment on column relay.relays.host is 'Host that it runs on.';
comment on column relay.relays.version is 'Its release.';
comment on column relay.relays.backend_pid is
  'The backend that refreshes this row. The relay counts as gone when that backend ends. Null behind a pooler.';
comment on column relay.relays.sinks is
  'Its sinks: name to {destination: fingerprint of where it delivers, since: when it first said so, in seconds since 1970, waits: why it does not serve it now, or null}.';
comment on column relay.relays.adoptions is
  'Adoptions: name to {library, table, sink, moved: jobs since it began, staying: jobs that cannot be moved, by kind and reason, waits: why it moves nothing now, or null}.';
comment on column relay.relays.schema_version is 'The newest schema that its release knows.';

-- A relay that was killed is gone as soon as its session is, and after 30 seconds in any case.
create view relay.live_relays as
select r.*
  from relay.relays r
 where r.seen_at > clock_timestamp() - interval '30 seconds'
   and (r.backend_pid is null or exists (select from pg_stat_activity a where a.pid = r.backend_pid));
comment on view relay.live_relays is 'Relay processes that run now.';

create view relay.serving as
select r.worker, r.host, s.name as sink, s.said ->> 'destination' as destination, (s.said ->> 'since')::float8 as since,
       s.said ->> 'waits' as waits
  from relay.live_relays r
 cross join lateral jsonb_each(r.sinks) as s (name, said);
comment on view relay.serving is 'Sinks of the relays that run now; waits = why it is not served by that relay.';

create sequence relay.listeners minvalue 0;
comment on sequence relay.listeners is
  'A summary of relay.relays that writers read without a query. The low 31 bits stand for the sinks, by a hash, that a relay wants notifications for. The rest is the time until which that holds, in seconds since 1970.';

create sequence relay.notify_budget minvalue 0;
comment on sequence relay.notify_budget is 'The time at which the budget of relay.notify() is full again, in milliseconds since 1970.';

create table relay.witnesses (
  worker      text primary key,
  written_at  timestamptz not null default clock_timestamp()
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.witnesses is 'A time that each relay commits and remembers. If it finds an earlier one, commits were lost.';
comment on column relay.witnesses.worker is 'The relay, as in relay.relays.';
comment on column relay.witnesses.written_at is 'The time of its last write.';

create table relay.rewinds (
  noticed_at   timestamptz not null default clock_timestamp(),
  worker       text not null,
  kept_until   timestamptz,
  known_until  timestamptz not null,
  primary key (noticed_at, worker)
);
comment on table relay.rewinds is 'Each time that a relay found commits missing, as after a failover or a restore.';
comment on column relay.rewinds.noticed_at is 'When the relay noticed the loss.';
comment on column relay.rewinds.worker is 'The relay.';
comment on column relay.rewinds.kept_until is
  'Commits up to this time have survived. Null if the database went back to before the relay started.';
comment on column relay.rewinds.known_until is 'The time of the latest commit that the relay knows to be lost.';

-- No row of the next three tables is ever updated, because a reader would have to pass every version that an old snapshot keeps. A relay
-- inserts a new row and deletes old ones, so the newest row is always the last entry of the index.
create table relay.figures (
  read_at   timestamptz primary key default clock_timestamp(),
  worker    text not null,
  exported  boolean not null,
  reading   jsonb not null
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
alter table relay.figures alter reading set statistics 0;
comment on table relay.figures is 'The newest reading of the gauges of all sinks and of the database.';
comment on column relay.figures.read_at is 'When it was stored.';
comment on column relay.figures.worker is 'The relay that collected this reading, and that normally collects the next.';
comment on column relay.figures.exported is 'True: that process serves /metrics.';
comment on column relay.figures.reading is 'The figures, as the class Reading of relay.telemetry.figures describes them.';

create table relay.figures_minutes (
  minute              timestamptz not null,
  sink                text not null,
  due                 bigint not null,
  waiting             bigint not null,
  dead                bigint not null,
  oldest_due_seconds  float8 not null,
  delivered           float8 not null,
  failed              float8 not null,
  latency_p50         float8,
  latency_p99         float8,
  primary key (minute, sink)
);
comment on table relay.figures_minutes is 'The first reading of each minute in the last 24 hours. Minutes without a reading have no row.';
comment on column relay.figures_minutes.minute is 'When the minute began.';
comment on column relay.figures_minutes.sink is 'The sink, or * for the total of all sinks.';
comment on column relay.figures_minutes.due is 'Messages that could be claimed.';
comment on column relay.figures_minutes.waiting is 'All other live messages.';
comment on column relay.figures_minutes.dead is 'Dead messages, without expired ones.';
comment on column relay.figures_minutes.oldest_due_seconds is 'Age of the oldest due message; 0 = there was none.';
comment on column relay.figures_minutes.delivered is 'Messages a second that all relays delivered in the minute before.';
comment on column relay.figures_minutes.failed is
  'Messages per second that were retried, held or moved to relay.dead in the previous minute.';
comment on column relay.figures_minutes.latency_p50 is 'Median of the seconds from insert to acknowledgement; null = no delivery.';
comment on column relay.figures_minutes.latency_p99 is 'The same for the 99th percentile.';

create table relay.figures_tallies (
  told_at    timestamptz not null default clock_timestamp(),
  worker     text not null,
  sink       text not null,
  delivered  bigint not null,
  failed     bigint not null,
  latencies  bigint[] not null,
  primary key (told_at, worker, sink)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
comment on table relay.figures_tallies is 'What each relay did since its previous row, every few seconds. Kept for two minutes.';
comment on column relay.figures_tallies.told_at is 'When the relay reported these counters.';
comment on column relay.figures_tallies.worker is 'The relay.';
comment on column relay.figures_tallies.sink is 'The sink.';
comment on column relay.figures_tallies.delivered is 'Messages that the broker acknowledged.';
comment on column relay.figures_tallies.failed is 'Messages that were retried, held or given up.';
comment on column relay.figures_tallies.latencies is 'Delivered messages in each bucket of relay_delivery_latency_seconds.';


-- Operators ---------------------------------------------------------------------------------------------------------------------------

-- A row is written in the transaction of its change. Workers and operators can add rows, but can neither change them nor choose their time
-- and role.
create table relay.audit (
  id       bigint generated always as identity primary key,
  at       timestamptz not null default clock_timestamp(),
  role     text not null default session_user,
  os_user  text not null,
  host     text not null,
  run      uuid not null,
  command  text not null,
  filter   jsonb not null,
  changed  bigint not null check (changed > 0),
  reason   text,
  -- More than a command line holds. A worker cannot delete a row that is too large to list.
  constraint listable check (octet_length(filter::text) <= 8000000
                             and octet_length(os_user || host || command || coalesce(reason, '')) <= 200000)
);
alter table relay.audit alter filter set statistics 0, alter reason set statistics 0;
-- Each watchdog derives "run" from the session's transaction, and writes its row before it sends the signal, so only one ends the session.
-- An advisory lock would not do, because any role can take it, including the one that holds vacuum back.
create unique index audit_watchdog_once on relay.audit (run) where command = 'relay watchdog';
comment on table relay.audit is 'Changes by operators, one row a transaction.';
comment on column relay.audit.id is 'Order of the changes.';
comment on column relay.audit.at is 'When it was changed.';
comment on column relay.audit.role is 'Database role that was logged in.';
comment on column relay.audit.os_user is 'The operating system user, as reported by the client.';
comment on column relay.audit.host is 'The host name, as reported by the client.';
comment on column relay.audit.run is 'The same in all rows of one run of a command.';
comment on column relay.audit.command is 'Such as "relay dead requeue".';
comment on column relay.audit.filter is 'Its arguments and options.';
comment on column relay.audit.changed is 'How many messages, keys, sinks or routes this transaction changed.';
comment on column relay.audit.reason is 'Why, in the words of the operator.';

-- An action of the dashboard is a row, so that it outlives the browser's tab and the dashboard's process.
create table relay.actions (
  id           bigint generated always as identity primary key,
  name         text not null,
  filter       jsonb not null,
  chosen       jsonb not null,
  counted      integer not null,
  is_exact     boolean not null,
  person       text not null,
  reason       text,
  counted_at   timestamptz not null default clock_timestamp(),
  confirmed_at timestamptz,
  runner       uuid,
  changed_at   timestamptz not null default clock_timestamp(),
  outcome      jsonb not null default '{}',
  error        text,
  finished_at  timestamptz
);
alter table relay.actions
  alter filter set statistics 0, alter chosen set statistics 0, alter outcome set statistics 0, alter reason set statistics 0,
  alter error set statistics 0;
comment on table relay.actions is 'Actions of the dashboard: counted, confirmed, running or finished. Kept for 30 days.';
comment on column relay.actions.id is 'Its number.';
comment on column relay.actions.name is 'Such as "requeue".';
comment on column relay.actions.filter is 'What the operator asked for.';
comment on column relay.actions.chosen is 'The filter, restricted so that it excludes anything that was added after the count.';
comment on column relay.actions.counted is 'How many things matched; the count stops at 10,001.';
comment on column relay.actions.is_exact is 'False: the count stopped early, so there may be more.';
comment on column relay.actions.person is 'The user of the dashboard who asked for it.';
comment on column relay.actions.reason is 'Why, in the words of the operator.';
comment on column relay.actions.counted_at is 'When it was counted.';
comment on column relay.actions.confirmed_at is 'When it was confirmed; null: nothing was changed.';
comment on column relay.actions.runner is 'Token of the thread that runs it. A thread that finds another token stops.';
comment on column relay.actions.changed_at is 'When it last made progress.';
comment on column relay.actions.outcome is 'The number of items processed so far, by outcome.';
comment on column relay.actions.error is 'Why it stopped.';
comment on column relay.actions.finished_at is 'When nothing was left to do.';

create table relay.ended_sessions (
  digest     bytea primary key,
  expires_at timestamptz not null
);
comment on table relay.ended_sessions is 'The sessions of the dashboard whose users have signed out.';
comment on column relay.ended_sessions.digest is 'The SHA-256 of the token in the session''s cookie.';
comment on column relay.ended_sessions.expires_at is 'When the cookie has expired, so that the row may be deleted.';


-- Source tables and cut-overs ---------------------------------------------------------------------------------------------------------

-- Only this list can show that an application's migration has dropped a trigger.
create table relay.source_tables (
  name         text not null,
  adoption     text not null default '',
  relid        oid,
  sink         text,
  is_permanent boolean not null default true,
  is_taken     boolean not null default true,
  primary key (name, adoption)
);
comment on table relay.source_tables is 'Tables that have fed the relay. Each is watched until relay adopt forget.';
comment on column relay.source_tables.name is 'The schema and the table. For a trigger, both are quoted where SQL needs it.';
comment on column relay.source_tables.adoption is 'Empty if the table feeds the relay by the trigger relay.accept_debezium.';
comment on column relay.source_tables.relid is 'For a trigger: the table that last had this name, which may have been renamed.';
comment on column relay.source_tables.is_permanent is 'False for a queue of jobs, which may be removed after its cut-over.';
comment on column relay.source_tables.is_taken is 'False while a new bridge has not taken the table over from its former reader.';

-- Only relays of 1.25 use this table, and they fail without it.
create table relay.message_id_styles (
  source_table text primary key,
  hashes_row   boolean not null,
  moves_in_sql boolean not null
);
comment on table relay.message_id_styles is
  'How each custom table last got its message ids. Unlike relay.source_tables, this outlasts relay adopt forget.';
comment on column relay.message_id_styles.source_table is 'The schema and the table.';
comment on column relay.message_id_styles.hashes_row is 'Whether message_id is the hash of the whole row that relay init writes.';
comment on column relay.message_id_styles.moves_in_sql is 'Whether message_id selects the SQL path.';

-- PostgreSQL counts the updates and deletes of a native table. Those that are not counted here were made by native workers.
create table relay.own_changes (
  native  text,
  slot    uuid default gen_random_uuid(),
  changes bigint not null,
  primary key (native, slot)
) with (vacuum_truncate = off);
comment on table relay.own_changes is
  'Counters of the rows that relays have updated or deleted in adopted tables. Sum all slots to get the total of a table.';
comment on column relay.own_changes.native is 'Schema and name of the adopted table.';
comment on column relay.own_changes.slot is 'A relay that finds all rows locked adds one, so no relay waits for another.';

create table relay.cutovers (
  adoption    text primary key,
  share       smallint not null check (share between 0 and 100),
  shadow      boolean not null default false check (not shadow or share = 0),
  ledger      uuid not null,
  started_at  timestamptz not null default clock_timestamp(),
  changed_at  timestamptz not null default clock_timestamp(),
  finished_at timestamptz,
  inserts     bigint,
  inserted_at timestamptz
);
comment on table relay.cutovers is 'The rollout state of each cut-over. An adoption without a row here moves all its jobs.';
comment on column relay.cutovers.share is 'Percentage of the jobs that relays take.';
comment on column relay.cutovers.shadow is 'True: relays send a copy of each new job, which nobody may run.';
comment on column relay.cutovers.ledger is
  'An id that distinguishes this database from others that share a broker. It is the same in all rows.';
comment on column relay.cutovers.changed_at is 'When it got this share.';
comment on column relay.cutovers.inserts is 'The number of inserts into the native table at the last check, from the server statistics.';
comment on column relay.cutovers.inserted_at is 'When a check last found new inserts into the native table.';

create table relay.cutover_log (
  id       bigint generated always as identity primary key,
  at       timestamptz not null default clock_timestamp(),
  adoption text not null,
  step     text not null,
  share    smallint not null,
  role     text not null default session_user,
  person   text,
  details  jsonb not null default '{}'
);
comment on table relay.cutover_log is 'Every step of a cut-over.';
comment on column relay.cutover_log.person is 'The operating system user and host, as reported by the client.';
comment on column relay.cutover_log.details is 'The numbers of due native jobs and pending messages at the time of the step.';

create table relay.cutover_samples (
  adoption       text,
  at             timestamptz default clock_timestamp(),
  share          smallint not null,
  written        bigint not null,
  moved          bigint not null,
  native_waiting bigint not null,
  native_due     bigint not null,
  relay_due      bigint not null,
  primary key (adoption, at)
);
comment on table relay.cutover_samples is 'Counts of running cut-overs, taken by relays up to four times a minute. Kept for a day.';
comment on column relay.cutover_samples.written is 'Jobs written to the native table so far, by the server''s statistics.';
comment on column relay.cutover_samples.moved is 'Jobs that relays have moved since the first sample.';
comment on column relay.cutover_samples.native_waiting is 'Due and scheduled jobs in the native table.';
comment on column relay.cutover_samples.relay_due is 'Due messages of the adoption in the outbox.';

create table relay.native_sessions (
  adoption    text,
  role        text,
  application text,
  address     text,
  writes      boolean not null,
  first_seen  timestamptz not null default clock_timestamp(),
  last_seen   timestamptz not null default clock_timestamp(),
  primary key (adoption, role, application, address)
);
comment on table relay.native_sessions is 'Sessions that used the native table of a cut-over, relays not counted.';
comment on column relay.native_sessions.address is
  'The client address. Empty for a local connection, or if the relay may not see the address.';
comment on column relay.native_sessions.writes is 'Whether the session was seen writing to the native table.';

-- The next two tables record what entered the relay during a cut-over, and what left it. `relay verify` compares both with the broker.
create table relay.moves (
  adoption   text,
  at         timestamptz default clock_timestamp(),
  nth        bigint generated always as identity,
  ids        bigint[] not null,
  native_ids text[],
  primary key (adoption, at, nth)
);
comment on table relay.moves is 'Batches of jobs that a cut-over has moved to the outbox, and of messages that were withdrawn again.';
comment on column relay.moves.ids is 'The ids of the messages in relay.outbox.';
comment on column relay.moves.native_ids is 'The ids of the native jobs. Null if the messages were withdrawn and will not be sent.';

-- Each partition has a primary key of its own, because `pg_restore --clean` fails on an inherited one.
create table relay.ledger (
  at          timestamptz not null,
  id          bigint not null,
  created_at  timestamptz not null,
  key_hash    bigint,
  digest      bigint not null,
  message_id  uuid not null,
  adoption    text not null,
  sink        text not null,
  kind        text not null,
  destination text,
  position    text
) partition by range (at);
comment on table relay.ledger is 'Messages that were delivered during a cut-over, without payloads; a partition a day (UTC).';
comment on column relay.ledger.at is 'When its claim was settled.';
comment on column relay.ledger.digest is 'Hash of the payload, as the broker got it.';
comment on column relay.ledger.destination is 'Topic, queue or stream.';
comment on column relay.ledger.position is 'partition:offset, id in a stream, id in SQS, or jid; null = the answer was lost.';

-- A native worker may finish a job before any relay has seen it, so a trigger on the native table keeps each new row here.
create table relay.shadow_jobs (
  adoption text,
  id       bigint generated always as identity,
  source   regclass not null check (pg_catalog.has_any_column_privilege(source::oid, 'insert')),
  job      text not null,
  primary key (adoption, id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
alter table relay.shadow_jobs alter job set statistics 0;
comment on table relay.shadow_jobs is 'New rows of native tables, until a relay has made their shadow copies.';
comment on column relay.shadow_jobs.source is 'The native table. Only a role that may insert jobs there can name it.';
comment on column relay.shadow_jobs.job is 'The row as text.';

create table relay.head_starts (
  adoption        text primary key,
  share           smallint not null check (share between 0 and 100),
  ends            timestamptz[] not null,
  claim_condition text,
  skipped         bigint[]
) with (vacuum_truncate = off);
comment on table relay.head_starts is 'Until when relays reserve the new jobs of a share. Producers read it in a trigger.';
comment on column relay.head_starts.share is
  'The percentage of jobs that get a head start. A reduction takes effect only after the last time in "ends".';
comment on column relay.head_starts.ends is
  'The end times of head starts, latest first. New jobs are delayed until the latest. Relays treat jobs with these times as due.';
comment on column relay.head_starts.claim_condition is 'The digest of the claim condition that fits the relays'' configuration.';
comment on column relay.head_starts.skipped is 'The hashed ids of skipped jobs, which a claim condition leaves to native workers.';

create table relay.reserved_jobs (
  adoption    text,
  source      regclass,
  job_id      text,
  reserved_at timestamptz not null default pg_catalog.clock_timestamp(),
  is_refused  boolean not null default false,
  job         json not null,
  primary key (adoption, source, job_id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
comment on table relay.reserved_jobs is 'New jobs of a cut-over''s share, until a relay moves them or they return to their table.';
comment on column relay.reserved_jobs.source is 'The native table.';
comment on column relay.reserved_jobs.is_refused is 'True if the job could neither move nor return at the last try.';
comment on column relay.reserved_jobs.job is 'The native row, in the form of relay.outbox.native.';

-- This is a view, because row security on the table would make pg_dump fail for a role that may only read.
create view relay.own_reserved_jobs with (security_barrier) as
select r.adoption, r.source, r.job_id, r.reserved_at, r.job
  from relay.reserved_jobs r
 where pg_catalog.has_table_privilege(r.source::pg_catalog.oid, 'select')
   and pg_catalog.has_table_privilege(r.source::pg_catalog.oid, 'insert')
   and pg_catalog.has_table_privilege(r.source::pg_catalog.oid, 'update, delete')
   and not pg_catalog.row_security_active(r.source::pg_catalog.oid)
  with check option;
comment on view relay.own_reserved_jobs is 'The reserved jobs of the tables that the current role may read and change. Triggers use it.';

create table relay.delayed_jobs (
  adoption text,
  due_at   timestamptz,
  noted_at timestamptz default pg_catalog.clock_timestamp(),
  job_id   text,
  source   regclass not null,
  original text,
  delayed  text not null,
  primary key (adoption, due_at, noted_at, job_id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
alter table relay.delayed_jobs alter job_id set statistics 0;
comment on table relay.delayed_jobs is 'Jobs that a head start has delayed, until a relay restores their original time.';
comment on column relay.delayed_jobs.due_at is 'When the job would have been due, but not before its insert.';
comment on column relay.delayed_jobs.source is 'The native table.';
comment on column relay.delayed_jobs.original is 'The value that the application gave the delayed column.';
comment on column relay.delayed_jobs.delayed is
  'The value that the trigger wrote to the delayed column. If that column has changed since, this row is ignored.';

-- A row makes a relay change a job's time, so only a role that could change that time itself may write one.
create view relay.own_delayed_jobs with (security_barrier) as
select d.adoption, d.due_at, d.job_id, d.source, d.original, d.delayed
  from relay.delayed_jobs d
 where pg_catalog.has_table_privilege(d.source::pg_catalog.oid, 'select')
   and pg_catalog.has_table_privilege(d.source::pg_catalog.oid, 'update')
   and not pg_catalog.row_security_active(d.source::pg_catalog.oid)
   and d.due_at between d.noted_at - interval '1 min' and d.noted_at + interval '1 s'
   and exists (select from relay.head_starts h where h.adoption = d.adoption)
  with check option;
comment on view relay.own_delayed_jobs is 'The delayed jobs of the tables that the current role may read and update. Triggers use it.';

-- The functions are installed here.


-- The outbox's indexes, and objects that call functions -------------------------------------------------------------------------------

-- database/comments.sql names the feature that each index serves. Some indexes have `is true` in their condition, or the collation "C".
-- Only a statement that repeats this spelling can use such an index, and it can use no other, so plans do not depend on statistics.
--
-- Among indexes of equal cost, the planner takes the newest. These are in the order in which upgrades create them, so that new and
-- upgraded databases get the same plans.
create index outbox_ready on relay.outbox (sink, shard, id) where run_at is null;
create index outbox_scheduled on relay.outbox (run_at) where run_at < 'infinity';
create index outbox_returned on relay.outbox (sink, shard, id) where run_at is null and due_at is not null;
create index outbox_waiting on relay.outbox (sink, relay.hash_of(key, null), id) where run_at = 'infinity';
create index outbox_held on relay.outbox (sink, destination, id) where run_at = 'infinity' and destination is not null;
-- Only a claim can find out whether the broker has a message with prior tokens, so that message expires when it is claimed.
create index outbox_expiring on relay.outbox (expires_at) where expires_at is not null and prior_tokens is null;
create index outbox_on_hold on relay.outbox (hold, id) where hold is not null;
-- A message with on_duplicate is always inserted, so its writer waits for no other writer.
create unique index outbox_dedupe on relay.outbox (sink, dedupe_key, (case when on_duplicate is null then 0 else id end))
 where dedupe_key is not null;
create index outbox_by_state on relay.outbox (
  (case when run_at < 'infinity' then case when last_error is null then 'later' else 'retrying' end
        when hold is null and destination is null then 'keyed' else 'held' end),
  sink, run_at)
 where (run_at is not null) is true;
create index outbox_turns on relay.outbox (sink collate "C", coalesce(priority, 'normal') collate "C", coalesce(fair_group, 0), id)
 where run_at is null and (priority <> 'normal' or fair_group is not null);
create index outbox_keys on relay.outbox (sink, relay.hash_of(key, null), id)
 where (run_at is null and key is not null and (priority <> 'normal' or fair_group is not null)) is true;
create index outbox_tasks on relay.outbox (message_id) where headers operator(pg_catalog.?) 'celery';
create index outbox_jobs on relay.outbox (message_id) where headers operator(pg_catalog.?) 'sidekiq';
-- The condition is the body of relay.is_job_id, which a writer may have no privilege to call.
create index outbox_job_ids on relay.outbox (message_id)
  where pg_catalog.substring(pg_catalog.uuid_send(message_id), 7, 2) operator(pg_catalog.=) '\x40b5';
create index outbox_newly_returned on relay.outbox (sink collate "C", returned_xid)
  where (run_at is null and returned_xid is not null) is true;
-- For a table without a key, Debezium takes the first unique index by name, and fails at the expression in outbox_dedupe.
create unique index outbox_cdc_key on relay.outbox (id) where false;

create index history_job_ids on relay.history_batches
  using gin (relay.job_ids(message_ids)) with (gin_pending_list_limit = 256);

create view relay.messages as
select o.ctid as place, o.id, o.sink, o.shard, o.kind, o.key, o.message_id, o.dedupe_key, o.headers,
       case when o.run_at is null
            then case when o.id in (select unnest(array(select unnest(c.ids) from relay.claims c where c.sink >= '')))
                      then 'claimed' else 'due' end
            when o.run_at < 'infinity' then case when o.last_error is null then 'later' else 'retrying' end
            when o.hold is not null or o.destination is not null
                 or (select k.hold is not null from relay.stuck_keys k
                      where k.sink = o.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key) then 'held'
            else 'keys'
       end as state,
       o.run_at, o.expires_at, o.attempts, o.last_error, o.created_at
  from relay.outbox o;
comment on view relay.messages is 'Live messages without their payloads, each with its state, as "relay status" names it.';

create view relay.identities as
  select c.relname::text as name,
         c.relreplident = 'f' as is_full,
         coalesce(published.needs_full, false) and c.relreplident <> 'i' as needs_full,
         published.by as published_by,
         published.refused_by
    from pg_catalog.pg_class c
    left join pg_catalog.pg_index key on key.indrelid = c.oid and key.indisprimary
   cross join lateral (
         select pg_catalog.string_agg(p.publication, ', ' order by p.publication) as by,
                pg_catalog.bool_or(key.indexrelid is null or p.is_filtered) as needs_full,
                -- No identity helps where the columns of the table, or of its key, are not all published.
                pg_catalog.string_agg(p.publication, ', ' order by p.publication) filter (
                  where p.columns is not null
                    and not coalesce(not p.is_filtered
                                     and key.indkey::pg_catalog.int2[] operator(pg_catalog.<@) p.columns, false)) as refused_by
           from relay.publications() p
          where p.published = c.oid) published
   where c.relnamespace = 'relay'::pg_catalog.regnamespace and c.relkind = 'r';
comment on view relay.identities is 'Which tables of the schema are published, and what identity their rows have.';
comment on column relay.identities.name is 'Table.';
comment on column relay.identities.is_full is 'True: every update and delete writes the whole old row to WAL.';
comment on column relay.identities.needs_full is 'True: without that PostgreSQL would refuse updates and deletes.';
comment on column relay.identities.published_by is 'Publications that pass on its updates or deletes; null = none.';
comment on column relay.identities.refused_by is
  'Publications whose list of columns makes PostgreSQL refuse updates and deletes; null = none.';

create view relay.restored as
  select coalesce(pg_catalog.obj_description('relay.route()'::regprocedure, 'pg_proc'), '')
           <> 'Compiled from relay.routes and relay.sinks: ' || relay.routes_digest() as is_uncompiled,
         coalesce(pg_catalog.pg_sequence_last_value('relay.outbox_id_seq'), 0)
           < greatest((select max(d.id) from relay.dead d),
                      (select max(b.batch) from relay.history_batches b),
                      (select max(last.id)
                         from (select s.name, s.shards from relay.sinks s union all select 'unrouted', 0) s
                        cross join lateral generate_series(0, greatest(s.shards - 1, 0)) slice (shard)
                        cross join lateral (
                              select o.id from relay.outbox o
                               where o.sink = s.name and o.shard = slice.shard and o.run_at is null
                               order by o.id desc limit 1) last)) as is_behind;
comment on view relay.restored is 'What data leaves undone that came without its triggers, or without its sequence.';
comment on column relay.restored.is_uncompiled is 'True: relay.route() is not what routes and sinks say.';
comment on column relay.restored.is_behind is 'True: new messages would get ids below those of live or dead ones.';

-- pg_depend has an index for both searches, so their cost does not grow with the application.
create view relay.triggered_tables as
with triggers as (
  -- The bit 4 of tgtype stands for inserts.
  select g.tgrelid, g.tgname, g.tgparentid, g.tgenabled in ('O', 'A') and g.tgtype & 4 > 0 as fires
    from pg_depend d
   cross join lateral (select * from pg_trigger t where t.oid = d.objid offset 0) g
   where d.refclassid = 'pg_proc'::regclass and d.classid = 'pg_trigger'::regclass
     and d.refobjid in ('relay.capture()'::regprocedure, 'relay.accept_debezium()'::regprocedure)
), found (relid, fires) as (
  select g.tgrelid,
         g.fires and not exists (select from triggers p
                                  where p.tgparentid <> 0 and p.tgname = g.tgname and not p.fires
                                    and pg_partition_root(p.tgrelid) = pg_partition_root(g.tgrelid))
    from triggers g
   where g.tgparentid = 0
   union all
  select (select r.ev_class from pg_rewrite r where r.oid = d.objid),
         exists (select from triggers g where g.tgrelid = d.refobjid and g.fires)
    from pg_depend d
   where d.refclassid = 'pg_class'::regclass and d.refobjid = 'relay.debezium_outbox'::regclass
     and d.classid = 'pg_rewrite'::regclass
)
select f.relid, c.name, bool_or(f.fires) as fires
  from found f
 cross join lateral (select format('%s.%I', k.relnamespace::regnamespace, k.relname) as name from pg_class k
                      where k.oid = f.relid and k.relnamespace <> 'relay'::regnamespace and k.relpersistence <> 't' offset 0) c
 group by f.relid, c.name;
comment on view relay.triggered_tables is 'The tables and views that have the capture trigger under either name, or lead to it.';


-- Triggers ----------------------------------------------------------------------------------------------------------------------------

-- functions/route.sql explains the first three.
create trigger route_1_match before insert on relay.outbox for each row execute function relay.route();
create trigger route_2_special before insert on relay.outbox for each row
  when (num_nonnulls(new.dedupe_key, new.run_at, new.on_duplicate, new.max_wait, new.claim_token, new.due_at) > 0 or new.sink like '%,%')
  execute function relay.route_special();
create trigger route_3_skipped before insert on relay.outbox
  for each row when (new.shard is null) execute function relay.refuse_skipped_routing();
alter table relay.outbox enable always trigger route_3_skipped;
create constraint trigger coalesce_duplicates after insert on relay.outbox deferrable initially deferred
  for each row when (new.on_duplicate is not null) execute function relay.coalesce_duplicates();
-- These run after the update, because a BEFORE trigger would lock every updated row first, whichever columns change.
create trigger check_update after update of kind, payload, body, headers, max_attempts, dedupe_key, priority on relay.outbox
  for each row execute function relay.route();
create trigger mark_returned after update of priority, fair_group on relay.outbox
  for each row when (new.run_at is null and new.due_at is null) execute function relay.mark_returned();
create trigger stamp_returned after update of run_at, due_at, sink, shard on relay.outbox for each row
  when (new.run_at is null
        and (old.run_at is not null or old.sink <> new.sink or old.shard <> new.shard or old.due_at is null and new.due_at is not null)
        and new.returned_xid is distinct from pg_current_xact_id()::text::bigint)
  execute function relay.stamp_returned();

create trigger compile after insert or delete or truncate or update of kind, sink, lo, hi on relay.routes
  for each statement execute function relay.on_routes_changed();
create trigger compile after insert or delete or truncate or update of name, shards, strict on relay.sinks
  for each statement execute function relay.on_routes_changed();
create trigger compile_groups after update of fair_by on relay.sinks
  for each statement execute function relay.on_routes_changed();
create trigger end_conversion before update of resharding on relay.sinks
  for each row when (old.converting) execute function relay.end_conversion();

create trigger accept instead of insert on relay.debezium_outbox
  for each row execute function relay.accept_debezium();
create trigger check_source before insert on relay.shadow_jobs for each row execute function relay.check_shadow_job();
create trigger digest before insert or update of key on relay.stuck_keys
  for each row execute function relay.digest_key();
create trigger hide_values before insert or update on relay.audit
  for each row execute function relay.hide_filter_values('key', 'keys', 'digest', 'dedupe-key', 'error', 'check');
create trigger hide_values before insert or update of filter on relay.actions for each row execute function relay.hide_filter_values();
create trigger place before insert or update on relay.schedules for each row execute function relay.place_schedule();
create trigger reserve_ids before insert on relay.handovers for each row when (new.next_id is null)
  execute function relay.reserve_ids();
create trigger store before insert on relay.history_batches for each row execute function relay.store_batch();
create trigger sum_up_listeners after insert or update or delete or truncate on relay.relays
  for each statement execute function relay.sum_up_listeners();

-- A publication for all tables may exist already, and the outbox has no key.
do $$
begin
  while relay.set_identities() loop
  end loop;
end
$$;
