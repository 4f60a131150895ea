-- Cut-overs: a share of an adopted queue's jobs goes to a sink, and what waits there can go back.
alter table relay.outbox add column native json;
comment on column relay.outbox.native is
  'Of an adopted job during a cut-over: its row in its own table, so that it can go back there.';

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
comment on table relay.cutovers is 'Adoptions whose jobs move by share. An adoption that is not here moves all.';
comment on column relay.cutovers.share is 'Percentage of the jobs that relays take.';
comment on column relay.cutovers.shadow is 'True: relays send a copy of each new job, which nobody may run.';
comment on column relay.cutovers.ledger is 'The same in all rows: it tells this database from others that share a broker.';
comment on column relay.cutovers.changed_at is 'When it got this share.';
comment on column relay.cutovers.inserts is 'What the server had counted of inserts into the native table at the last look.';
comment on column relay.cutovers.inserted_at is 'When a look found more of them than the one before.';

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
comment on column relay.cutover_log.person is 'User of the operating system and host, as the command said.';
comment on column relay.cutover_log.details is 'Figures of that moment: native jobs that were due, messages that waited.';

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
comment on column relay.native_sessions.address is 'Of the client; empty: the same host, or hidden from the relay''s role.';
comment on column relay.native_sessions.writes is 'Whether it was seen to write there.';


-- The ledger: what entered the relay during a cut-over, and what left it. "relay verify" compares both with the broker.
create table relay.moves (
  adoption   text,
  at         timestamptz default clock_timestamp(),
  nth        bigint generated always as identity,
  ids        bigint[] not null,
  native_ids text[],
  primary key (adoption, at, nth)
);
comment on table relay.moves is 'Jobs that became messages during a cut-over, one row a batch; and messages that were taken back.';
comment on column relay.moves.ids is 'Of the messages in relay.outbox.';
comment on column relay.moves.native_ids is 'Of their jobs; null = these messages were taken back, and are not to be sent.';

create table relay.ledger (
  at          timestamptz,
  id          bigint,
  created_at  timestamptz not null,
  key_hash    bigint,
  digest      bigint not null,
  message_id  uuid not null,
  adoption    text,
  sink        text not null,
  kind        text not null,
  destination text,
  position    text,
  primary key (adoption, at, id)
) partition by range (at);
comment on table relay.ledger is 'Messages that were delivered during a cut-over, without payloads; a partition a day (UTC).';
comment on column relay.ledger.at is 'When its claim was settled.';
comment on column relay.ledger.digest is 'Hash of the payload, as the broker got it.';
comment on column relay.ledger.destination is 'Topic, queue or stream.';
comment on column relay.ledger.position is 'partition:offset, id in a stream, id in SQS, or jid; null = the answer was lost.';

-- Partitions are made three days ahead, and attached: that stops no writer. Dropping one does, so it waits for no lock long.
create function relay.keep_ledger() returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp set lock_timeout = '200ms' set timezone = 'UTC' set datestyle = 'ISO'
as $$
declare
  v_first date;
  v_day date;
  v_name text;
begin
  -- A cut-over that is just being started holds this lock, so the next statement sees it.
  lock table only relay.ledger in share update exclusive mode;
  select min(c.started_at)::date into v_first from relay.cutovers c where c.finished_at is null;
  for v_day in select current_date + n from generate_series(0, 3) n where v_first is not null loop
    v_name := 'ledger_' || to_char(v_day, 'YYYYMMDD');
    if to_regclass('relay.' || v_name) is null then
      execute format('create table relay.%I (like relay.ledger)', v_name);
      execute format('alter table relay.ledger attach partition relay.%I for values from (%L) to (%L)',
                     v_name, v_day, v_day + 1);
    end if;
  end loop;
  for v_name in
    select c.relname from pg_inherits i join pg_class c on c.oid = i.inhrelid
     where i.inhparent = 'relay.ledger'::regclass and c.relnamespace = 'relay'::regnamespace
       and (v_first is null or c.relname < 'ledger_' || to_char(v_first, 'YYYYMMDD'))
  loop
    begin
      execute format('drop table relay.%I', v_name);
    exception
      when lock_not_available or dependent_objects_still_exist then
        return;
    end;
  end loop;
end
$$;
comment on function relay.keep_ledger is 'Make the partitions of relay.ledger that running cut-overs need, and drop the others.';
revoke execute on function relay.keep_ledger() from public;


-- Shadow: a native worker may finish a job before any relay has seen it, so a trigger on the native table keeps each new row.
create table relay.shadow_jobs (
  adoption text,
  id       bigint generated always as identity,
  source   regclass not null check (pg_catalog.has_any_column_privilege(source::oid, 'insert')),
  job      text not null,
  primary key (adoption, id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
comment on table relay.shadow_jobs is 'New rows of native tables, until a relay has made their shadow copies.';
comment on column relay.shadow_jobs.source is 'The native table. Only a role that may insert jobs there can name it.';
comment on column relay.shadow_jobs.job is 'The row as text.';

-- It runs as the producer, and calls no cast: the owner of any column's type can define one. A producer that may not write
-- messages loses the copy, and not its transaction.
create function relay.shadow_job() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp set datestyle = 'ISO' set intervalstyle = 'postgres'
as $$
declare
  v_source constant oid := coalesce(pg_partition_root(tg_relid)::oid, tg_relid);
begin
  if has_schema_privilege('relay', 'usage') and has_any_column_privilege(v_source, 'insert') then
    if has_column_privilege('relay.shadow_jobs', 'job', 'insert') then
      insert into relay.shadow_jobs (adoption, source, job) values (tg_argv[0], v_source, concat(new));
    end if;
  end if;
  return null;
end
$$;
comment on function relay.shadow_job is 'Trigger of "relay cutover shadow"; its argument is the adoption.';
revoke execute on function relay.shadow_job() from public;
