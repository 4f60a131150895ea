-- History: what a sink has delivered, kept for some days so that it can be traced and sent again.
alter table relay.sinks add column history interval check (history > '0');
comment on column relay.sinks.history is 'Delivered messages are kept at least so long; null = they are not kept.';

-- One row a settle, with an array for each column of its messages. The arrays are compressed, and no message has a tuple
-- header or an index entry of its own. The rows lie in child tables, one for each sink and day (UTC).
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
comment on table relay.history_batches is 'Delivered messages, one row a settle. The view relay.history has one a message.';
comment on column relay.history_batches.batch is 'Order of the settles. Batches may commit out of order, but not those of a key.';
comment on column relay.history_batches.bytes is 'Size of the claim''s payloads, bodies, headers and keys.';
comment on column relay.history_batches.failures is 'By id, of messages that were tried before: attempts, errors, prior tokens.';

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
comment on table relay.replays is 'Runs of "relay replay". Each moves on in the transaction that writes its messages.';
comment on column relay.replays.id is 'What the header relay.replay of its messages says.';
comment on column relay.replays.command is 'The command that continues it.';
comment on column relay.replays.last_batch is 'Where it ends; null = it seeds its target, and ends by giving it routes.';
comment on column relay.replays.batch is 'Batches before this one are done.';
comment on column relay.replays.message is 'Of that batch, messages up to this id are done.';
comment on column relay.replays.messages is 'How many it has written.';


-- The days are children by inheritance. A declarative partition can be detached concurrently only by its owner and outside
-- of a function, and relays own nothing. A child is made and dropped without any lock that a settle would wait for.
create function relay.history_table(sink text, day date) returns text
language sql stable set search_path = pg_catalog, pg_temp
return concat_ws('_', 'history', to_char(day, 'YYYYMMDD'), left(sink, 36), left(md5(sink), 8));
comment on function relay.history_table is 'Name of the table with one day of a sink''s history.';

create function relay.make_history_table(sink text, day date) returns text
language plpgsql set search_path = pg_catalog, pg_temp set timezone = 'UTC' set datestyle = 'ISO'
as $$
declare
  v_name constant text := relay.history_table(sink, day);
begin
  -- A name has four digits of the year, and no era.
  if day not between '0001-01-01' and '9999-12-31' then
    raise exception using errcode = 'check_violation',
      message = format('delivered_at: expected a day of the years 1 to 9999, got %s', day);
  end if;
  if to_regclass(format('relay.%I', v_name)) is null then
    lock table only relay.history_batches in share update exclusive mode;
    execute format('create table if not exists relay.%I (primary key (batch),'
                   ' check (sink = %L and delivered_at >= %L and delivered_at < %L)) inherits (relay.history_batches)',
                   v_name, sink, day, day + 1);
  end if;
  return v_name;
end
$$;
comment on function relay.make_history_table is 'Make that table if it is missing; answers its name.';

-- A settle must not fail because no relay ran to make today's table.
create function relay.store_batch() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
begin
  -- Not a property of the columns: a dump with it could not be restored on a server without lz4.
  begin
    perform set_config('default_toast_compression', 'lz4', true);
  exception
    when invalid_parameter_value then
      null;  -- pglz is slower.
  end;
  -- Column by column: with "($1).*" the whole row is copied once for each of them.
  execute format('insert into relay.%I values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)',
                 relay.make_history_table(new.sink, (new.delivered_at at time zone 'UTC')::date))
    using new.batch, new.sink, new.claimed_at, new.delivered_at, new.worker, new.bytes, new.ids, new.message_ids, new.kinds,
          new.keys, new.payloads, new.bodies, new.headers, new.max_attempts, new.created_ats, new.transactions,
          new.destinations, new.positions, new.failures;
  return null;
end
$$;
create trigger store before insert on relay.history_batches for each row execute function relay.store_batch();

create function relay.keep_history() returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set lock_timeout = '50ms' set timezone = 'UTC'
as $$
declare
  v_old record;
begin
  if not pg_try_advisory_xact_lock(hashtextextended('relay.keep_history', 1)) then
    return false;
  end if;
  perform relay.make_history_table(s.name, current_date + n)
     from relay.sinks s cross join generate_series(0, 2) n where s.history is not null;
  for v_old in
    select c.relname, d.day
      from pg_inherits i
      join pg_class c on c.oid = i.inhrelid
     cross join to_date(substring(c.relname from '^history_([0-9]{8})_'), 'YYYYMMDD') d (day)
     where i.inhparent = 'relay.history_batches'::regclass and c.relnamespace = 'relay'::regnamespace
       and d.day is not null
       and not exists (select from relay.sinks s
                        where relay.history_table(s.name, d.day) = c.relname and d.day + 1 + s.history > now())
     order by d.day
  loop
    begin
      -- The lock comes first: a replay that has read from this table is visible to the next statement.
      execute format('lock table relay.%I in access exclusive mode nowait', v_old.relname);
      if exists (select from relay.replays r
                  where r.finished_at is null and relay.history_table(r.source, v_old.day) = v_old.relname) then
        raise object_in_use;
      end if;
      execute format('drop table relay.%I', v_old.relname);
      return true;
    exception
      when lock_not_available or object_in_use or dependent_objects_still_exist then
        null;
    end;
  end loop;
  return false;
exception
  when lock_not_available then
    return false;
end
$$;
comment on function relay.keep_history is
  'Make the tables of today and the next two days, and drop one that is too old and not in use. True: one was dropped.';

-- Batches draw their numbers where messages draw their ids.
create or replace function relay.advance_ids() returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
declare
  v_highest bigint;
begin
  -- Nobody may draw an id between the look and the step.
  lock table relay.outbox in share row exclusive mode;
  select max(ids.id) into v_highest
    from (select id from relay.outbox union all select id from relay.dead
           union all select max(batch) from relay.history_batches) ids;
  if v_highest > coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0) then
    return setval('relay.outbox_id_seq', v_highest);
  end if;
  return null;
end
$$;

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

revoke execute on function relay.history_table(text, date), relay.make_history_table(text, date), relay.store_batch(),
                           relay.keep_history()
  from public;
