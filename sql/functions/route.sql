-- The insert triggers of the outbox. They validate a message and assign it to its sinks, in the writer's transaction.
--
-- PostgreSQL fires the three BEFORE INSERT triggers in the order of their names:
--
-- 1. route_1_match calls relay.route() for every row. It validates the message, sets `sink`, `shard` and `fair_group`, and decides whether
--    to wake a relay. It runs as the writer and queries no table. Most messages need nothing more.
-- 2. route_2_special calls relay.route_special(), but only for rows that need fan-out, deduplication, scheduling or a notification, and for
--    reinserted rows. That function runs as the schema's owner, so it may read and change tables.
-- 3. route_3_skipped calls relay.refuse_skipped_routing() if the row still has no shard, to explain why routing was skipped.
--
-- Generated code
--
-- relay.route() is not defined directly in this file. Querying relay.routes would cost more than the rest of the insert, so
-- relay.compile_routes() generates the function from a template, with the routes as constants. Triggers on relay.routes and relay.sinks
-- regenerate it after each change. For example, a route from "order.*" to the sink "events" becomes a CASE expression that yields 'events'
-- if new.kind matches the pattern. To read the generated function, run "\sf relay.route" in psql.
--
-- Signals between the triggers
--
-- A trigger cannot pass arguments to the next trigger, so the triggers and their callers communicate through columns of the new row:
--
-- - `sink` contains commas: the message goes to several sinks. relay.route_special() keeps this row for the first sink, and inserts a copy
--   for each other sink. Every copy passes through the triggers again.
-- - `copies` is positive: the row is such a copy (or a reinserted copy), so its on_duplicate option has already been checked.
-- - `copies` is 0: the row is a trial insert by relay.is_key_taken(), which must reach the unique index without a duplicate check.
-- - `claim_token` is the nil UUID: relay.route() requests a notification. relay.route_special() sends it and clears the column.
-- - `due_at` is set: an existing message is being reinserted, for example by a requeue. The row keeps its id, even in a strict sink.
-- - `sink` and `shard` are both set: the row has already been routed, so relay.route() keeps both values.
-- - `on_duplicate` is set: the unique index outbox_dedupe accepts the row even if another row has its dedupe_key. The deferred trigger
--   relay.coalesce_duplicates() merges such rows at commit (see dedupe.sql).
--
-- In addition, the transaction-local setting relay.has_notified records that the transaction has been charged for a notification (see
-- notify.sql).

-- Generates relay.route() and relay.group_of() from relay.routes and relay.sinks. Each variable holds a code fragment for the template at
-- the end of this function, and is null if the configuration does not need that fragment:
--
-- - v_sinks has one CASE expression per sink, which yields the sink's name if one of its routes matches.
-- - v_bucket declares the message's bucket, for routes that have a `share`.
-- - v_shards computes the shard, for ordered sinks.
-- - v_strict locks the key and assigns a new id, for strict sinks.
-- - v_groups computes the fairness group, for sinks with `fair_by`.
--
-- A message that matches no route gets the sink "unrouted", so a missing route never fails the writer's transaction. The AFTER trigger
-- check_update also calls relay.route(), to validate updated rows.
--
-- relay.route() runs with the writer's search_path, because a SET clause would double its cost. Its functions, operators and types are
-- therefore qualified with pg_catalog. It avoids LIKE, IN and "CASE x WHEN", whose operators cannot be qualified; ~~ is the operator behind
-- LIKE. Keep the template short: every expression slows down inserts, even a condition that is false.
--
-- The Python client and the gem apply the same validation. clients/ruby/test/message_cases.json keeps all three consistent.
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
  -- Concurrent compilations would fail with "tuple concurrently updated", so this lock serializes them. A table lock would deadlock,
  -- because both transactions have already written to the tables.
  -- Use hash seed 1, so that this lock differs from the per-key locks of strict sinks, which use seed 0.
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
    -- Assign the id under the lock, so that the messages of a key commit in id order. A reinserted message keeps its id.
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
  -- Fast path: this condition is false for a typical valid message, which then skips the detailed checks.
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
      when new.kind is null then null  -- The NOT NULL constraint reports this case.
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

  -- The sequence encodes until when relays listen (high bits), and for which sinks (low 31 bits). If the writer may not read the sequence,
  -- assume that relays listen for all sinks.
  v_listeners := case when pg_catalog.has_sequence_privilege('relay.listeners'::pg_catalog.regclass::pg_catalog.oid, 'select')
                      then pg_catalog.pg_sequence_last_value('relay.listeners') else 9223372036854775807 end;
  if v_listeners operator(pg_catalog.>) 0 then
    if (case when (v_listeners operator(pg_catalog.>>) 31)
                   operator(pg_catalog.<) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) then false
            when ((v_listeners operator(pg_catalog.>>) pg_catalog.abs(pg_catalog.hashtext(new.sink) operator(pg_catalog.%%) 31))
                    operator(pg_catalog.&) 1) operator(pg_catalog.=) 0
                 and new.sink operator(pg_catalog.!~~) '%%,%%' then false
            when pg_catalog.current_setting('relay.notify', true) operator(pg_catalog.=) 'off' then false
            -- The budget is charged once per transaction, so later rows notify directly. A call inside the condition is cheaper than
            -- PERFORM, and "is null" makes the result false.
            when pg_catalog.current_setting('relay.has_notified', true) operator(pg_catalog.=) 'on'
            then pg_catalog.pg_notify('relay', pg_catalog.left(new.sink, 1024)) is null
            -- A transaction that has sent NOTIFY cannot be prepared, so notifications are opt-in if two-phase commit is enabled.
            when pg_catalog.current_setting('max_prepared_transactions') operator(pg_catalog.=) '0'
                 or pg_catalog.current_setting('relay.notify', true) operator(pg_catalog.=) 'on'
            -- Skip relay.notify() while it would send nothing, which is when 200 to 400 ms of its budget are spent.
            then (case when pg_catalog.has_sequence_privilege('relay.notify_budget'::pg_catalog.regclass::pg_catalog.oid, 'select')
                       then pg_catalog.abs(pg_catalog.pg_sequence_last_value('relay.notify_budget') operator(pg_catalog.-) 300
                              operator(pg_catalog.-) (1000 operator(pg_catalog.*) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())))
                            operator(pg_catalog.<) 100 end) is not true end)
    then
      new.claim_token := '00000000-0000-0000-0000-000000000000';  -- Ask relay.route_special() to notify.
    end if;
  end if;
  return new;
end
$route$, v_bucket, v_sinks, coalesce(v_shards, '0'),
    coalesce(E'\n    new.fair_group := ' || v_groups || ';', ''), coalesce(v_strict, '')));
end
$compile$;

-- The next function and the outbox's triggers need the generated functions to exist.
select relay.compile_routes();
comment on function relay.group_of is 'The fair_group of a message. Compiled with relay.route(), which has a copy: writers cannot call this.';

-- A restore or replication can write routes without firing the trigger that compiles them. To detect that, each compilation stores this
-- digest in the comment on relay.route(), and the view relay.restored compares it with the current digest.
create or replace function relay.routes_digest() returns text
language sql stable set search_path = pg_catalog, pg_temp
return encode(sha256(convert_to(concat_ws(
  ';', (select p.prosrc from pg_proc p where p.oid = 'relay.route()'::regprocedure),
  (select string_agg(concat_ws(',', r.kind, r.sink, r.lo, r.hi), ';' order by r.kind collate "C", r.sink collate "C", r.lo)
     from relay.routes r),
  (select string_agg(concat_ws(',', s.name, s.shards, s.strict, s.fair_by), ';' order by s.name collate "C") from relay.sinks s)
), getdatabaseencoding())), 'hex');
comment on function relay.routes_digest is
  'A digest of the source of relay.route(), and of the routes and sinks from which it is generated.';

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

-- A relay ends the halt of a converting sink. So whoever else halts the sink or ends its halt takes the conversion over.
create or replace function relay.end_conversion() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  new.converting := false;
  return new;
end
$$;
comment on function relay.end_conversion is 'Clears converting of a sink whose resharding is set or cleared.';

-- The second insert trigger. It runs as the schema's owner, so that an application needs only the INSERT privilege. It works in steps:
--
-- 1. Send the notification that relay.route() requested.
-- 2. Drop the sinks in which the message is a duplicate.
-- 3. Keep this row for the first remaining sink, and insert copies for the others.
-- 4. Avoid a conflict in the unique index with a message that is no duplicate, for example because it is claimed or has another kind.
-- 5. Adjust run_at: limit a debounce to max_wait, and make the message ready if it is due or if the broker will do the waiting.
--
-- Sequential scans are disabled because a session keeps the plans that it made while the outbox was empty. That setting inflates the
-- estimated cost of reading small tables, which would trigger JIT compilation, so JIT is disabled too.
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
  v_duplicate text;
  v_taken text[] := '{}';
begin
  -- relay.route() requests a notification through this otherwise unused column, because writers may not update the budget themselves.
  if new.claim_token = '00000000-0000-0000-0000-000000000000' then
    new.claim_token := null;
    perform relay.notify(new.sink);
  end if;
  if new.due_at is not null then
    new.returned_xid := pg_current_xact_id()::text::bigint;
  end if;
  if new.copies = 0 then
    return new;  -- This row is a trial insert by relay.is_key_taken().
  end if;
  if (new.on_duplicate is not null or new.max_wait is not null) and new.due_at is null and new.copies is null then
    perform relay.check_on_duplicate(new);
  end if;
  -- Look up each sink separately. With a join, the planner might scan the whole index.
  foreach v_sink in array v_named loop
    if cardinality(array_positions(v_named, v_sink)) > 1 then
      raise exception using errcode = 'check_violation',
        message = format('sink: expected each sink once, got %L', left(new.sink, 100));
    end if;
    if new.dedupe_key is not null and new.on_duplicate is null then
      v_duplicate := relay.find_duplicate(v_sink, new);
      if v_duplicate = 'likely' then
        v_kept := v_kept || v_sink;
      elsif v_duplicate = 'taken' then
        v_taken := v_taken || v_sink;
      end if;
      -- A plain insert of a duplicate reports no row, as "on conflict do nothing" would.
      continue when v_duplicate in ('certain', 'likely');
    elsif new.on_duplicate = 'keep' and new.due_at is null and new.copies is null and v_level like 'read %' then
      if exists (select from relay.outbox o
                  where o.sink = v_sink and o.dedupe_key = new.dedupe_key and relay.may_merge(o, new)) then
        v_kept := v_kept || v_sink;
        continue;
      end if;
    end if;
    v_sinks := v_sinks || v_sink;
  end loop;
  -- In v_kept, the writer sees a duplicate. A copy is still inserted, because the existing message may be claimed before this commit.
  foreach v_sink in array v_sinks[2:] || v_kept loop
    new.copies := cardinality(v_sinks || v_kept);
    insert into relay.outbox (sink, kind, key, payload, body, headers, message_id, run_at, max_attempts, dedupe_key,
                              created_at, expires_at, on_duplicate, max_wait, copies, priority)
    values (v_sink, new.kind, new.key, new.payload, new.body, new.headers, new.message_id, new.run_at, new.max_attempts,
            new.dedupe_key, new.created_at, new.expires_at, coalesce(new.on_duplicate, case when v_sink = any(v_kept) then 'drop' end),
            new.max_wait, new.copies, new.priority)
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
    -- Enforce strict order here, because relay.route() could not do so while `sink` was a list.
    if v_strict and new.key is not null and new.due_at is null then
      perform pg_advisory_xact_lock(relay.hash_of(new.key, null));
      new.id := nextval('relay.outbox_id_seq');
    end if;
  end if;
  if new.sink = any(v_taken) then
    new.on_duplicate := 'drop';
  end if;
  if new.on_duplicate = 'debounce' and new.run_at is not null then
    -- max_wait counts from the earliest message that the new message replaces.
    new.max_wait := least(new.created_at + new.max_wait,
                          case when v_level like 'read %' then
                            (select min(o.created_at + o.max_wait) from relay.outbox o
                              where o.sink = new.sink and o.dedupe_key = new.dedupe_key and relay.may_merge(o, new)) end)
                    - new.created_at;
    new.run_at := least(new.run_at, new.created_at + new.max_wait);
  end if;
  if new.run_at <= clock_timestamp() then
    new.run_at := null;
  elsif new.run_at < coalesce(new.expires_at, 'infinity') and coalesce(new.on_duplicate, 'drop') = 'drop' and exists (
          select from relay.sinks s
           where s.name = new.sink and new.run_at <= clock_timestamp() + make_interval(secs => s.hand_over)) then
    new.headers := coalesce(new.headers, '{}') || jsonb_build_object('relay.at', extract(epoch from new.run_at));
    new.run_at := null;
  end if;
  return new;
end
$$;

-- Replaces an obscure NOT NULL violation with a helpful error. The routing triggers do not fire in a replica session, because replicated
-- and restored messages must not be routed again. A new message in such a session therefore gets no shard.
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
