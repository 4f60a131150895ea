-- Expiry, holds, and the handling of duplicates.

alter table relay.outbox
  add column expires_at timestamptz,
  add column on_duplicate text,
  add column max_wait interval,
  add column copies smallint,
  add column hold bigint;

create index outbox_expiring on relay.outbox (expires_at) where expires_at is not null and prior_tokens is null;
create index outbox_on_hold on relay.outbox (hold, id) where hold is not null;
drop index relay.outbox_dedupe;
create unique index outbox_dedupe on relay.outbox (sink, dedupe_key, (case when on_duplicate is null then 0 else id end))
 where dedupe_key is not null;

alter table relay.dead add column expires_at timestamptz, add column copies smallint,
                       add column expired boolean not null default false;
comment on column relay.dead.copies is 'As in relay.outbox.';
comment on column relay.dead.expires_at is 'As in relay.outbox.';
comment on column relay.dead.expired is 'True: it was given up because expires_at had passed.';
create index dead_expired on relay.dead (sink) where expired;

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
create index holds_by_end on relay.holds (until);
comment on table relay.holds is 'Messages that an operator has stopped. All conditions of a row must match; null matches all.';
comment on column relay.holds.sink is 'Sink of the messages.';
comment on column relay.holds.kind is 'Pattern: * stands for any run of characters, ? for one.';
comment on column relay.holds.key is 'Ordering key.';
comment on column relay.holds.header is 'Name of a header.';
comment on column relay.holds.header_values is 'The header has one of these values.';
comment on column relay.holds.reason is 'Why, in the words of the operator.';
comment on column relay.holds.until is 'When it ends. Relays then release its messages, and delete this row.';

alter table relay.stuck_keys add column hold bigint;
comment on column relay.stuck_keys.hold is 'The hold that its first waiting message waits for.';
create index stuck_keys_on_hold on relay.stuck_keys (hold) where hold is not null;

create table relay.withdrawn (
  nth      bigint generated always as identity primary key,
  sink     text not null,
  key_hash bigint not null,
  id       bigint not null
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on column relay.withdrawn.sink is 'As in relay.stuck_keys.';
comment on column relay.withdrawn.key_hash is 'As in relay.stuck_keys.';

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

-- These two functions get more arguments. Users' objects may depend on the originals, and a transaction may be running them, so they stay.
-- They need other names, because overloads would make calls ambiguous.
alter function relay.publish(text, json, text, jsonb, uuid, text) rename to publish_v1;
alter function relay.enqueue(text, json, timestamptz, integer, text, jsonb, text, text) rename to enqueue_v1;

-- The functions are installed here.

create constraint trigger coalesce_duplicates after insert on relay.outbox deferrable initially deferred
  for each row when (new.on_duplicate is not null) execute function relay.coalesce_duplicates();
