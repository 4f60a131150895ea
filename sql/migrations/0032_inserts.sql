-- A cheaper insert. PostgreSQL prepares each check and each trigger condition anew for every statement, but keeps the plans of a
-- function. So relay.route() now checks the message, and notifies the relays of its sinks.

create sequence relay.listeners minvalue 0;
comment on sequence relay.listeners is
  'A summary of relay.relays that writers read without a query. The low 31 bits stand for the sinks, by a hash, that a relay wants notifications for. The rest is the time until which that holds, in seconds since 1970.';

create function relay.sum_up_listeners() returns trigger
language plpgsql security definer
set search_path = pg_catalog, pg_temp set lock_timeout = '200ms'
as $$
begin
  -- Without the lock, two relays that register at once could each leave out the other's sinks until the next renewal.
  begin
    perform pg_advisory_xact_lock(hashtextextended('relay.sum_up_listeners', 1));
  exception when lock_not_available then
    null;
  end;
  -- Earlier releases have no `watch`: they listen for all their sinks.
  perform setval('relay.listeners', coalesce(
            (least(ceil(date_part('epoch', max(r.idle_until))), 4294967295)::bigint << 31)
            | bit_or(coalesce(1::bigint << abs(hashtext(s.name) % 31), 2147483647)), 0))
     from relay.relays r
     left join lateral jsonb_each(r.sinks) as s (name, said) on true
    where r.idle_until > clock_timestamp() and coalesce(s.said ->> 'watch', 'listens') = 'listens';
  return null;
end
$$;
revoke all on function relay.sum_up_listeners() from public;
comment on function relay.sum_up_listeners() is 'Sets the sequence relay.listeners from relay.relays.';

create trigger sum_up_listeners after insert or update or delete or truncate on relay.relays
  for each statement execute function relay.sum_up_listeners();

-- As in 0024_turns.sql, with the checks and the notification. Each expression costs the writer time, even one that is false.
create or replace function relay.compile_routes() returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $compile$
declare
  v_sinks text;
  v_shards text;
  v_strict text;
  v_bucket text;
  v_groups text;
begin
  -- Not 0, as for keys (relay.hash_of): a writer must not hold this lock by a key of a strict sink.
  -- Two at once would fail with "tuple concurrently updated". A lock on the tables would come too late: both have
  -- written by then, and would wait for each other.
  perform pg_advisory_xact_lock(hashtextextended('relay.compile_routes', 1));

  select string_agg(format(E'\n      case when %s then %L end', t.condition, t.sink), ',' order by t.sink)
    into v_sinks
    from (select r.sink,
                 string_agg(format(case when r.lo = 0 and r.hi = 100 then 'new.kind operator(pg_catalog.~~) %L'
                                        else 'new.kind operator(pg_catalog.~~) %L'
                                             ' and v_bucket operator(pg_catalog.>=) %s'
                                             ' and v_bucket operator(pg_catalog.<) %s' end,
                                   r.kind_like, r.lo, r.hi), ' or ' order by r.kind, r.lo) as condition
            from relay.routes r group by r.sink) t;
  select E'\n  v_bucket constant bigint := relay.bucket_of(new.key, new.dedupe_key, new.message_id);'
    into v_bucket
   where exists (select from relay.routes r where r.lo > 0 or r.hi < 100);
  select 'case '
         || string_agg(format('when new.sink operator(pg_catalog.=) %L'
                              ' then pg_catalog.abs((relay.hash_of(new.key, new.message_id) operator(pg_catalog.>>) 32)'
                              ' operator(pg_catalog.%%) %s)::pg_catalog.int2',
                              s.name, s.shards), ' ' order by s.name)
         || ' else 0::pg_catalog.int2 end'
    into v_shards
    from relay.sinks s where s.shards > 0;
  select format($if$
  if new.key is not null and new.due_at is null and new.sink operator(pg_catalog.=) any (array[%s]) then
    -- The id must be drawn under the lock: then ids of one key commit in their order. What comes back keeps its id.
    perform pg_catalog.pg_advisory_xact_lock(relay.hash_of(new.key, null));
    new.id := pg_catalog.nextval('relay.outbox_id_seq'::pg_catalog.regclass);
  end if;$if$, string_agg(quote_literal(s.name), ', ' order by s.name))
    into v_strict
    from relay.sinks s where s.strict having count(*) > 0;
  -- The lowest bit is set because 0 stands for "no group" in the index outbox_turns.
  select 'case '
         || string_agg(format('when new.sink operator(pg_catalog.=) %L'
                              ' then pg_catalog.hashtext(pg_catalog.concat(%s)) operator(pg_catalog.|) 1', s.name, t.parts),
                       ' ' order by s.name)
         || ' end'
    into v_groups
    from relay.sinks s
   cross join lateral (
         select string_agg(format('coalesce(%s, %L)',
                                  case p.found[1] when 'kind' then 'new.kind' when 'key' then 'new.key'
                                       else format('new.headers operator(pg_catalog.->>) %L::pg_catalog.text', p.found[2]) end,
                                  p.found[3]), ', ''/'', ' order by p.nth) as parts
           from regexp_matches(s.fair_by, '[{](kind|key|header[.]([^:{}]+))(?::([^{}]*))?[}]', 'g') with ordinality p (found, nth)) t
   where t.parts is not null;
  execute format('create or replace function relay.group_of(new relay.outbox) returns integer language plpgsql'
                 ' set search_path = pg_catalog, pg_temp as %L', format('begin return %s; end', coalesce(v_groups, 'null')));

  execute format('create or replace function relay.route() returns trigger language plpgsql as %L', format($route$
declare
  v_broken pg_catalog.text;
  v_listeners pg_catalog.int8;%s
begin
  -- The usual message passes this one test, which stands for all those below it.
  if pg_catalog.num_nonnulls(new.sink, new.body, new.run_at, new.max_attempts, new.dedupe_key, new.priority)
       operator(pg_catalog.>) 0
     or new.payload is null or new.kind operator(pg_catalog.=) ''
     or pg_catalog.octet_length(new.kind) operator(pg_catalog.>) 255
     or pg_catalog.jsonb_typeof(new.headers) operator(pg_catalog.<>) 'object'
  then
    if new.shard is null and new.run_at operator(pg_catalog.=) 'infinity' then
      raise exception using errcode = 'check_violation',
        message = 'relay.outbox.run_at: expected a point in time or null, got infinity: such a message would never be sent';
    end if;
    if new.sink is not null then
      if new.shard is null and not relay.names_sinks(new.sink) then
        raise exception using errcode = 'check_violation', message = pg_catalog.format(
          'sink: expected the name of a sink (at most 63 of a-z, 0-9, _, -), or several with commas between them, got %%L',
          pg_catalog.left(new.sink, 100)),
          hint = 'Leave it out where the routes should decide.';
      end if;
    end if;
    v_broken := case
      when new.kind is null then null  -- The column refuses it.
      when pg_catalog.octet_length(new.dedupe_key) operator(pg_catalog.>) 1024 then 'outbox_dedupe_key_check'
      when pg_catalog.jsonb_typeof(new.headers) operator(pg_catalog.<>) 'object' then 'outbox_headers_check'
      when new.kind operator(pg_catalog.=) '' or pg_catalog.char_length(new.kind) operator(pg_catalog.>) 255
      then 'outbox_kind_check'
      when new.max_attempts operator(pg_catalog.<=) 0 then 'outbox_max_attempts_check'
      when (new.payload is null) operator(pg_catalog.=) (new.body is null) then 'payload_or_body'
      when new.priority operator(pg_catalog.<>) all ('{urgent,high,normal,low}'::pg_catalog.text[])
      then 'priority_is_urgent_high_normal_or_low'
    end;
    if v_broken is not null then
      raise exception using errcode = 'check_violation', schema = 'relay', table = 'outbox', constraint = v_broken,
        message = pg_catalog.format('new row for relation "outbox" violates check constraint "%%s"', v_broken);
    elsif tg_when operator(pg_catalog.=) 'AFTER' then
      return null;
    end if;
  end if;

  if new.sink is null or new.shard is null then
    new.sink := coalesce(new.sink, pg_catalog.array_to_string(array[%s]::pg_catalog.text[], ','));
    if new.sink operator(pg_catalog.=) '' then
      new.sink := 'unrouted';
    end if;
    new.shard := %s;%s%s
  end if;

  -- A role that may not read the sequence notifies always.
  v_listeners := case when pg_catalog.has_sequence_privilege('relay.listeners'::pg_catalog.regclass::pg_catalog.oid, 'select')
                      then pg_catalog.pg_sequence_last_value('relay.listeners') else 9223372036854775807 end;
  if v_listeners operator(pg_catalog.>) 0 then
    -- As a condition, the call needs no executor. NOTIFY takes a lock that all notifying commits share, and a transaction
    -- that has notified cannot be prepared.
    if (case when (v_listeners operator(pg_catalog.>>) 31)
                   operator(pg_catalog.<) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) then false
            when ((v_listeners operator(pg_catalog.>>) pg_catalog.abs(pg_catalog.hashtext(new.sink) operator(pg_catalog.%%) 31))
                    operator(pg_catalog.&) 1) operator(pg_catalog.=) 0
                 and new.sink operator(pg_catalog.!~~) '%%,%%' then false
            when pg_catalog.current_setting('relay.notify', true) operator(pg_catalog.=) 'off' then false
            when pg_catalog.current_setting('max_prepared_transactions') operator(pg_catalog.=) '0'
                 or pg_catalog.current_setting('relay.notify', true) operator(pg_catalog.=) 'on'
            then pg_catalog.pg_notify('relay', pg_catalog.left(new.sink, 1024)) is null end)
    then null;
    end if;
  end if;
  return new;
end
$route$, v_bucket, v_sinks, coalesce(v_shards, '0'),
    coalesce(E'\n    new.fair_group := ' || v_groups || ';', ''), coalesce(v_strict, '')));
end
$compile$;

alter table relay.outbox
  drop constraint outbox_dedupe_key_check, drop constraint outbox_headers_check, drop constraint outbox_kind_check,
  drop constraint outbox_max_attempts_check, drop constraint payload_or_body,
  drop constraint priority_is_urgent_high_normal_or_low;
drop trigger wake on relay.outbox;
drop trigger route_0_refuse on relay.outbox;
create or replace trigger route_1_match before insert on relay.outbox for each row execute function relay.route();
create or replace trigger route_2_special before insert on relay.outbox
  for each row when (num_nonnulls(new.dedupe_key, new.run_at, new.on_duplicate, new.max_wait) > 0 or new.sink like '%,%')
  execute function relay.route_special();
-- A trigger before the update would lock every updated row first, whichever columns change.
create trigger check_update after update of kind, payload, body, headers, max_attempts, dedupe_key, priority on relay.outbox
  for each row execute function relay.route();

-- As before, but only a message with a dedupe_key pays for ON CONFLICT. A statement names a column only if the caller uses it.
create or replace function relay.enqueue(kind text, args json, run_at timestamptz default null, max_attempts integer default null,
                                         dedupe_key text default null, headers jsonb default null, key text default null,
                                         sink text default null, expires_at timestamptz default null,
                                         on_duplicate text default null, max_wait interval default null) returns uuid
language plpgsql set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
declare
  v_message_id constant uuid := gen_random_uuid();
begin
  if num_nonnulls($5, $9, $10, $11) = 0 then
    insert into relay.outbox (kind, payload, run_at, max_attempts, headers, key, sink, message_id)
    values ($1, $2, $3, $4, $6, $7, $8, v_message_id);
  elsif num_nonnulls($9, $10, $11) = 0 then
    insert into relay.outbox (kind, payload, run_at, max_attempts, dedupe_key, headers, key, sink, message_id)
    values ($1, $2, $3, $4, $5, $6, $7, $8, v_message_id)
    on conflict do nothing;
  else
    insert into relay.outbox (kind, payload, run_at, max_attempts, dedupe_key, headers, key, sink, expires_at, on_duplicate,
                              max_wait, message_id)
    values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, v_message_id)
    on conflict do nothing;
  end if;
  return case when found then v_message_id end;
end
$$;

-- These fire the triggers that compile the routes and set the sequence.
update relay.routes set kind = kind where false;
update relay.relays set worker = worker where false;
