-- The history, and replays.

alter table relay.sinks add column history interval check (history > '0');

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
alter table relay.history_batches alter column message_ids set storage external;
comment on column relay.history_batches.batch is 'Order of the settles. Batches may commit out of order, but not those of a key.';
comment on column relay.history_batches.bytes is 'Size of the claim''s payloads, bodies, headers and keys.';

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
create unique index replays_unfinished on relay.replays (target) where finished_at is null;
comment on column relay.replays.command is 'The command that continues it.';
comment on column relay.replays.batch is 'Batches before this one are done.';
comment on column relay.replays.message is 'Of that batch, messages up to this id are done.';
comment on column relay.replays.messages is 'How many it has written.';

-- The functions are installed here.

create trigger store before insert on relay.history_batches for each row execute function relay.store_batch();

create or replace view relay.restored as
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
