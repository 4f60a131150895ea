-- The insert triggers of the outbox. They check a message and copy it to its sinks, in the writer's transaction.

-- The hash from which a message's bucket and shard follow.
create or replace function relay.hash_of(key text, message_id uuid) returns bigint
language sql immutable parallel safe
-- The hashes of hash partitioning: PostgreSQL cannot change them without breaking pg_upgrade.
return case when key is null then uuid_hash_extended(message_id, 0) else hashtextextended(key collate "C", 0) end;

-- Which of the 100 buckets of a route's share a message is in. Copies of one dedupe_key meet in one sink, or none is found
-- to be a copy.
create or replace function relay.bucket_of(key text, dedupe_key text, message_id uuid) returns bigint
language sql immutable parallel safe
return pg_catalog.abs(relay.hash_of(coalesce(key, dedupe_key), message_id) operator(pg_catalog.%) 100);
comment on function relay.bucket_of is 'Bucket of a message, 0 to 99: by its key, else its dedupe_key, else its id.';

-- The low bits of the hash choose the bucket, so the shard uses the high ones. relay.compile_routes() writes this expression into
-- relay.route(), because a writer may have no privilege but INSERT.
create or replace function relay.shard_of(key text, message_id uuid, shards integer) returns smallint
language sql immutable parallel safe
return coalesce(abs((relay.hash_of(key, message_id) >> 32) % nullif(shards, 0)), 0)::smallint;
comment on function relay.shard_of is 'Shard of a message in a sink with so many shards; 0 in an unordered sink.';

-- What a writer may name as sink: 'a', or 'a,b' for several. (None twice: relay.route_special sees to that.)
create or replace function relay.names_sinks(sink text) returns boolean
language sql immutable parallel safe
-- Bounds in the pattern itself would cost fifteen times as much.
return sink operator(pg_catalog.~) '^[a-z0-9_-]+(,[a-z0-9_-]+)*$'
   and (pg_catalog.length(sink) operator(pg_catalog.<=) 63
        or pg_catalog.length(sink) operator(pg_catalog.<=) 1024 and sink operator(pg_catalog.!~) '[^,]{64}');
comment on function relay.names_sinks is
  'Whether these are names of sinks, of at most 63 characters, joined by commas, 1024 characters in all.';

-- Generates relay.route() and relay.group_of() from relay.routes and relay.sinks, because a query for the routes would cost more
-- than the whole insert. "\sf relay.route" shows the result. A missing route never fails the writer's transaction.
--
-- relay.route() runs as the writer and with the writer's search_path, because a SET clause would double its cost. So each function,
-- operator and type in it says pg_catalog. ("like", "in" and "case x when" are operators that cannot say it.) Each expression costs
-- the writer time, even one that is false.
--
-- Python and the gem check a message before they send it. clients/ruby/test/message_cases.json keeps all three in step.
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

  -- A role that may not read the sequence assumes that relays listen.
  v_listeners := case when pg_catalog.has_sequence_privilege('relay.listeners'::pg_catalog.regclass::pg_catalog.oid, 'select')
                      then pg_catalog.pg_sequence_last_value('relay.listeners') else 9223372036854775807 end;
  if v_listeners operator(pg_catalog.>) 0 then
    if (case when (v_listeners operator(pg_catalog.>>) 31)
                   operator(pg_catalog.<) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) then false
            when ((v_listeners operator(pg_catalog.>>) pg_catalog.abs(pg_catalog.hashtext(new.sink) operator(pg_catalog.%%) 31))
                    operator(pg_catalog.&) 1) operator(pg_catalog.=) 0
                 and new.sink operator(pg_catalog.!~~) '%%,%%' then false
            when pg_catalog.current_setting('relay.notify', true) operator(pg_catalog.=) 'off' then false
            -- A transaction pays only once. As a condition, the call needs no executor, and is false.
            when pg_catalog.current_setting('relay.has_notified', true) operator(pg_catalog.=) 'on'
            then pg_catalog.pg_notify('relay', pg_catalog.left(new.sink, 1024)) is null
            -- A transaction that has notified cannot be prepared.
            when pg_catalog.current_setting('max_prepared_transactions') operator(pg_catalog.=) '0'
                 or pg_catalog.current_setting('relay.notify', true) operator(pg_catalog.=) 'on'
            -- This saves the call while relay.notify() is silent, which is if 200 to 400 ms of its budget are spent.
            then (case when pg_catalog.has_sequence_privilege('relay.notify_budget'::pg_catalog.regclass::pg_catalog.oid, 'select')
                       then pg_catalog.abs(pg_catalog.pg_sequence_last_value('relay.notify_budget') operator(pg_catalog.-) 300
                              operator(pg_catalog.-) (1000 operator(pg_catalog.*) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())))
                            operator(pg_catalog.<) 100 end) is not true end)
    then
      new.claim_token := '00000000-0000-0000-0000-000000000000';  -- It asks relay.route_special() to notify.
    end if;
  end if;
  return new;
end
$route$, v_bucket, v_sinks, coalesce(v_shards, '0'),
    coalesce(E'\n    new.fair_group := ' || v_groups || ';', ''), coalesce(v_strict, '')));
end
$compile$;

-- Routes can be there and not compiled: restored or replicated without their triggers. So what relay.route() was compiled
-- from is noted beside it.
create or replace function relay.routes_digest() returns text
language sql stable set search_path = pg_catalog, pg_temp
return md5(concat_ws(
  ';', (select p.prosrc from pg_proc p where p.oid = 'relay.route()'::regprocedure),
  (select string_agg(concat_ws(',', r.kind, r.sink, r.lo, r.hi), ';' order by r.kind collate "C", r.sink collate "C", r.lo)
     from relay.routes r),
  (select string_agg(concat_ws(',', s.name, s.shards, s.strict, s.fair_by), ';' order by s.name collate "C") from relay.sinks s)));
comment on function relay.routes_digest is 'Of relay.route(), and of what it is compiled from.';

create or replace function relay.on_routes_changed() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
begin
  perform relay.compile_routes();
  execute format('comment on function relay.route() is %L', 'Compiled from relay.routes and relay.sinks: '
                                                            || relay.routes_digest());
  return null;
end
$$;

-- The second insert trigger, for rows that need more: several sinks (their names joined by commas), a dedupe_key, or a time. It
-- runs as the schema's owner, so that an application needs no privilege but INSERT. The rows that it inserts itself have `copies`.
-- A message that is routed again has `due_at`.
--
-- At SERIALIZABLE it does not search for a duplicate. A search counts as reading a whole index page, so writers of different keys
-- would conflict. A session keeps plans that it made while the table was empty, so sequential scans are off. That makes the plans
-- for small tables look expensive, so jit is off too.
create or replace function relay.route_special() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_named constant text[] := string_to_array(new.sink, ',');
  v_level constant text := current_setting('transaction_isolation');
  v_sinks text[] := '{}';
  v_kept text[] := '{}';
  v_sink text;
  v_strict boolean;
  v_is_fair boolean;
  v_duplicate boolean;
  v_any_expired boolean := false;
begin
  -- relay.route() asks through this unused column, so that no writer needs a privilege to change the budget.
  if new.claim_token = '00000000-0000-0000-0000-000000000000' then
    new.claim_token := null;
    perform relay.notify(new.sink);
  end if;
  if new.due_at is not null then
    new.returned_xid := pg_current_xact_id()::text::bigint;
  end if;
  if new.copies = 0 then
    return new;  -- The probe of relay.is_key_taken.
  end if;
  if (new.on_duplicate is not null or new.max_wait is not null) and new.due_at is null and new.copies is null then
    perform relay.check_on_duplicate(new);
  end if;
  -- Sink by sink: of a join the planner may make a walk through the whole index.
  foreach v_sink in array v_named loop
    if cardinality(array_positions(v_named, v_sink)) > 1 then
      raise exception using errcode = 'check_violation',
        message = format('sink: expected each sink once, got %L', left(new.sink, 100));
    end if;
    if new.dedupe_key is not null and new.on_duplicate is null and v_level <> 'serializable' then
      v_duplicate := relay.has_duplicate(v_sink, new.dedupe_key, relay.dedupe_kind(new.kind, new.headers));
      -- A plain insert of a duplicate does nothing, as "on conflict do nothing" would.
      continue when v_duplicate;
      v_any_expired := v_any_expired or v_duplicate is not null;
    elsif new.on_duplicate = 'keep' and new.due_at is null and new.copies is null and v_level like 'read %' then
      -- The writer is told "duplicate". The row is inserted all the same: the other one may be claimed before the commit.
      if exists (select from relay.outbox o
                  where o.sink = v_sink and o.dedupe_key = new.dedupe_key and relay.may_merge(o, new)) then
        v_kept := v_kept || v_sink;
        continue;
      end if;
    end if;
    v_sinks := v_sinks || v_sink;
  end loop;
  foreach v_sink in array v_sinks[2:] || v_kept loop
    new.copies := cardinality(v_sinks || v_kept);
    insert into relay.outbox (sink, kind, key, payload, body, headers, message_id, run_at, max_attempts, dedupe_key,
                              created_at, expires_at, on_duplicate, max_wait, copies, priority)
    values (v_sink, new.kind, new.key, new.payload, new.body, new.headers, new.message_id, new.run_at, new.max_attempts,
            new.dedupe_key, new.created_at, new.expires_at, new.on_duplicate, new.max_wait, new.copies, new.priority)
    on conflict do nothing;
  end loop;
  if v_sinks = '{}' and new.sink <> '' then
    return null;
  end if;
  if new.sink <> v_sinks[1] then
    new.sink := v_sinks[1];
    select relay.shard_of(new.key, new.message_id, s.shards), s.strict, s.fair_by is not null
      into new.shard, v_strict, v_is_fair
      from relay.sinks s where s.name = new.sink;
    new.shard := coalesce(new.shard, 0);
    if v_is_fair then
      new.fair_group := relay.group_of(new);
    end if;
    -- Strict order, as in relay.route(), which could not apply it to a list of sinks.
    if v_strict and new.key is not null and new.due_at is null then
      perform pg_advisory_xact_lock(relay.hash_of(new.key, null));
      new.id := nextval('relay.outbox_id_seq');
    end if;
  end if;
  if v_level = 'serializable' and new.dedupe_key is not null and new.on_duplicate is null then
    v_any_expired := relay.is_key_taken(new.sink, new.dedupe_key);
  end if;
  if v_any_expired then
    if not relay.free_key(new.sink, new.dedupe_key) then
      -- The expired message is claimed and must not be changed. With on_duplicate the new one fits beside it.
      new.on_duplicate := 'keep';
    end if;
  end if;
  if new.dedupe_key is not null and new.on_duplicate is null and (v_level <> 'serializable' or v_any_expired)
     and relay.dedupe_kind(new.kind, new.headers) is not null then
    -- So does a message beside one of another kind.
    if exists (select from relay.outbox o
                where o.sink = new.sink and o.dedupe_key = new.dedupe_key and o.on_duplicate is null and o.kind <> new.kind) then
      if v_level = 'serializable' and relay.has_duplicate(new.sink, new.dedupe_key, new.kind) then
        return null;
      end if;
      new.on_duplicate := 'keep';
    end if;
  end if;
  if new.on_duplicate = 'debounce' and new.run_at is not null then
    -- The wait began with the first of the messages that this one replaces.
    new.max_wait := least(new.created_at + new.max_wait,
                          case when v_level like 'read %' then
                            (select min(o.created_at + o.max_wait) from relay.outbox o
                              where o.sink = new.sink and o.dedupe_key = new.dedupe_key and relay.may_merge(o, new)) end)
                    - new.created_at;
    new.run_at := least(new.run_at, new.created_at + new.max_wait);
  end if;
  if new.run_at <= clock_timestamp() then
    new.run_at := null;
  elsif new.run_at < coalesce(new.expires_at, 'infinity') and new.on_duplicate is null and exists (
          select from relay.sinks s
           where s.name = new.sink and new.run_at <= clock_timestamp() + make_interval(secs => s.hand_over)) then
    new.headers := coalesce(new.headers, '{}') || jsonb_build_object('relay.at', extract(epoch from new.run_at));
    new.run_at := null;
  end if;
  return new;
end
$$;

-- Explains the NOT NULL violation of a message that relay.route() has not seen. A replicated or restored message has its shard,
-- and must not be routed again, which is why the other triggers do not fire in a replica session.
create or replace function relay.refuse_skipped_routing() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  if current_setting('session_replication_role') = 'replica' then
    raise exception using errcode = 'not_null_violation',
      message = 'relay.outbox: cannot route a message while session_replication_role is replica',
      hint = 'Set it to origin while you write the message. For a trigger on a subscriber, run: '
             'alter function YOUR_FUNCTION() set session_replication_role = origin';
  end if;
  return new;
end
$$;
