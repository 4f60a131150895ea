-- The dashboard. A `list_` statement pages through one of the `window_` subqueries; a `search_` statement is one step of the
-- search box; `_action` statements record an action.

-- name: begin
-- Set the timeout and planner settings in each transaction, so that they also apply behind a pooler. With sequential scans and sorts
-- disabled, each statement reads the index that matches its ORDER BY, whatever the statistics say.
select set_config('statement_timeout', %(milliseconds)s, true),
       case when %(reads_only)s then set_config('transaction_read_only', 'on', true) end,
       set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
       set_config('enable_sort', 'off', true), set_config('max_parallel_workers_per_gather', '0', true),
       set_config('TimeZone', 'UTC', true), set_config('DateStyle', 'ISO', true)

-- name: standby_lag
-- Seconds since the newest commit that this standby has replayed. While a relay runs, the primary commits every few seconds.
select extract(epoch from clock_timestamp() - pg_last_xact_replay_timestamp())::float8

-- name: sinks
select name, shards, paused_at, left(paused_reason, 300) as paused_reason, resharding, max_attempts, fair_by, service,
       extract(epoch from history)::float8 as history
  from relay.sinks
 order by name

-- name: sink_causes
-- The possible reasons why each sink is not delivering.
with relays as materialized (
  select sinks, circuits from relay.live_relays
), jobs as materialized (
  select r.sink, count(*) as jobs, extract(epoch from clock_timestamp() - min(r.started_at))::float8 as seconds
    from relay.running_jobs r
   where {delivery/running/is_running}
   group by r.sink
)
select s.name, s.paused_at is not null as is_paused, left(s.paused_reason, 300) as paused_reason, s.resharding,
       (select left(min(r.circuits ->> s.name), 300) from relays r) as circuit,
       exists (select from relays r where r.sinks -> s.name -> 'waits' = 'null') as is_served,
       (select left(min(r.sinks -> s.name ->> 'waits'), 300) from relays r) as waits, j.jobs, j.seconds
  from relay.sinks s
  left join jobs j on j.sink = s.name

-- name: longest_wait
-- The sink and state of the message list that starts with the oldest message. Scheduled messages count only if no other message waits.
-- Indexes: outbox_ready, outbox_waiting, outbox_scheduled.
select sink, case when state = 'claimed' then 'due' else state end as state
  from (select head.*, 0 as rank
          from unnest(array(select name from relay.sinks) || 'unrouted'::text) as sink_names (sink)
         cross join lateral (
               (select m.sink, m.state, m.created_at from relay.messages m
                 where m.run_at is null and m.sink = sink_names.sink order by m.shard, m.id limit 1)
               union all
               (select m.sink, {admin/messages/state}, m.created_at from relay.messages m
                 where m.run_at = 'infinity' and m.sink = sink_names.sink order by relay.hash_of(m.key, null), m.id limit 1)) head
        union all
        (select m.sink, m.state, m.created_at, case when m.state = 'later' then 1 else 0 end from relay.messages m
          where m.run_at < 'infinity' order by m.run_at limit 1)) candidates
 order by rank, created_at
 limit 1

-- name: destinations
-- The unavailable destinations of one sink, or of all sinks. Index: destinations_pkey.
select sink, left(destination, 200) as name, left(reason, 300) as reason, since, retry_at
  from (select * from relay.destinations where sink = coalesce(%(sink)s, sink) order by sink, destination limit %(window)s) d
 where failures > 0
 limit %(rows)s

-- name: holds
-- Holds in force. Index: holds_pkey.
select id, sink, left(kind, 200) as kind, left(key, 200) as key, left(header, 200) as header, left(reason, 300) as reason,
       role, since, nullif(until, 'infinity') as until
  from relay.holds
 where until > now()
 order by id
 limit %(rows)s

-- name: claims
-- Claims, the oldest first. There is at most one for each worker.
select sink, worker, cardinality(ids) as messages, cardinality(shards) as shards,
       extract(epoch from clock_timestamp() - claimed_at)::float8 as seconds,
       extract(epoch from locked_until - clock_timestamp())::float8 as seconds_left
  from (select * from relay.claims order by sink limit %(window)s) c
 order by claimed_at
 limit %(rows)s

-- name: relays_of_sink
-- The running relays that have the sink in their configuration.
select worker, version, sinks -> %(sink)s::text ->> 'destination' as destination, sinks -> %(sink)s::text ->> 'waits' as waits,
       circuits ->> %(sink)s::text as circuit, seen_at
  from relay.live_relays
 where sinks ? %(sink)s::text
 order by started_at

-- name: routes
select kind, sink, lo, hi from relay.routes order by kind, lo, sink

-- name: handovers
-- The hand-overs of keys between ordered sinks.
select old_sink, new_sink, cardinality(buckets) as buckets, reason, since from relay.handovers order by id limit %(rows)s

-- name: cutovers
select adoption, share, shadow, started_at, changed_at, finished_at, inserted_at from relay.cutovers order by adoption

-- name: native_table
-- The server's statistics for a native table. This needs no privilege on the table, and reads none of its rows.
select pg_stat_get_live_tuples(c.oid) as rows, pg_stat_get_tuples_inserted(c.oid) as inserted,
       pg_stat_get_tuples_deleted(c.oid) as deleted
  from pg_class c
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and c.relkind = 'r'

-- name: job_facts
-- The headers of some messages and, if `payloads` is true, the start of their payloads. Dead messages are found by `ids`, and pending
-- messages by their ctids (`places`). Large values are omitted, because they would have to be decompressed in full.
select c.id, case when pg_column_size(c.headers) < 16384 then convert_to(c.headers::text, getdatabaseencoding()) end,
       case when %(payloads)s and pg_column_size(c.payload) < 65536
            then substring(convert_to(c.payload::text, getdatabaseencoding()) for %(bytes)s) end
  from (select id, headers, payload from relay.dead where id = any (%(ids)s::bigint[]) and %(places)s::text[] is null
        union all
        select id, headers, payload from relay.outbox where ctid = any (%(places)s::text[]::tid[])) c

-- name: held_messages
-- Count up to `most` messages that wait for each of these holds, including later messages of the same keys.
-- Indexes: outbox_on_hold, stuck_keys_on_hold, outbox_waiting.
select h.id, (select count(*)
                from (select from relay.outbox o where o.hold = h.id
                      union all
                      select from relay.stuck_keys k
                       cross join lateral (select from relay.outbox o
                                            where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key
                                              and o.run_at = 'infinity' limit %(most)s) o
                       where k.hold = h.id
                       limit %(most)s) waiting)
  from unnest(%(ids)s::bigint[]) h (id)

-- name: may_roll_back
select pg_has_role('relay_worker', 'usage'), quote_ident(current_user)

-- name: window_dead
-- Dead messages, the highest id first. Index: dead_by_sink if a sink is given, otherwise dead_pkey.
-- The sink is compared as a range. With an equality, the planner could choose dead_pkey and read the messages of all other sinks.
select d.*,
       (%(kind)s::text is null or d.kind like relay.like_of(%(kind)s))
       and (%(error)s::text is null or strpos(d.error, %(error)s) > 0)
       and (%(expired)s::boolean is null or d.expired = %(expired)s) as matches
  from ((select id, sink, kind, key, attempts, error, died_at, expired
           from relay.dead
          where %(sink)s::text is null and id < coalesce(%(after)s::text::bigint, 9223372036854775807)
          order by id desc
          limit %(window)s)
        union all
        (select id, sink, kind, key, attempts, error, died_at, expired
           from relay.dead
          where sink >= %(sink)s::text
            and (sink, id) < (%(sink)s::text, coalesce(%(after)s::text::bigint, 9223372036854775807))
          order by sink desc, id desc
          limit %(window)s)) d

-- name: window_keys
-- Stuck keys. Index: stuck_keys_pkey. A position is "sink|hash|digest".
select sink, key_hash, key_digest, key, upto, retry_at, reason, since, hold, destination
  from relay.stuck_keys
 where (sink, key_hash, key_digest)
       > (coalesce(split_part(%(after)s::text, '|', 1), %(sink)s::text, ''),
          coalesce(split_part(%(after)s::text, '|', 2)::bigint, '-9223372036854775808'),
          decode(coalesce(split_part(%(after)s::text, '|', 3), ''), 'hex'))
   and (%(sink)s::text is null or sink <= %(sink)s)
 order by sink, key_hash, key_digest
 limit %(window)s

-- name: window_outbox_ready
-- Due and claimed messages of a sink, shard by shard. A position is "shard|id".
select place, id, sink, shard, kind, key, state, attempts, last_error, created_at, run_at
  from relay.messages
 where run_at is null and sink = %(sink)s
   and (shard, id) > (coalesce(split_part(%(after)s::text, '|', 1)::smallint, '-32768'),
                      coalesce(split_part(%(after)s::text, '|', 2)::bigint, 0))
 order by shard, id
 limit %(window)s

-- name: window_outbox_scheduled
-- The scheduled and retrying messages of all sinks, the earliest first. A position is "time|ctid", because millions of messages may have
-- the same time, and a B-tree orders equal entries by ctid.
select place, id, sink, shard, kind, key, state, attempts, last_error, created_at, run_at
  from relay.messages
 where run_at < 'infinity'
   and (run_at, place) > (coalesce(split_part(%(after)s::text, '|', 1)::timestamptz, '-infinity'),
                          coalesce(split_part(%(after)s::text, '|', 2)::tid, '(0,0)'))
 order by run_at
 limit %(window)s

-- name: window_outbox_waiting
-- Parked messages of a sink, key by key; those without a key come last. A position is "hash of the key|id|parked". A filter
-- for one key reads only its part of the index.
(select place, id, sink, shard, kind, key, {admin/messages/state} as state, attempts, last_error, created_at, run_at
   from relay.messages m
  where run_at = 'infinity' and sink = %(sink)s and {admin/messages/wants_parked} and split_part(%(after)s::text, '|', 1) is distinct from ''
    and (relay.hash_of(key, null), id)
        > (coalesce(nullif(split_part(%(after)s::text, '|', 1), '')::bigint, relay.hash_of(%(key)s, null),
                    '-9223372036854775808'),
           coalesce(split_part(%(after)s::text, '|', 2)::bigint, 0))
    and relay.hash_of(key, null) <= coalesce(relay.hash_of(%(key)s, null), 9223372036854775807)
  order by relay.hash_of(key, null), id
  limit %(window)s)
union all
(select place, id, sink, shard, kind, key, {admin/messages/state}, attempts, last_error, created_at, run_at
   from relay.messages m
  where run_at = 'infinity' and sink = %(sink)s and {admin/messages/wants_parked} and %(key)s::text is null and relay.hash_of(key, null) is null
    and id > case when %(after)s::text like '|%%' then split_part(%(after)s::text, '|', 2)::bigint else 0 end
  order by relay.hash_of(key, null), id
  limit %(window)s)
limit %(window)s

-- name: list_audit
-- The command runs in one window of the audit log, the newest first. `next` is where the next window starts. Index: audit_pkey.
with rows as materialized (
  select id, run, changed from relay.audit
   where id < coalesce(%(after)s::text::bigint, 9223372036854775807)
   order by id desc
   limit %(window)s
), runs as (
  select min(id) as first, max(id) as last, sum(changed) as changed from rows group by run
)
select a.at, a.role, left(a.os_user, 200) as person, left(a.host, 200) as host, left(a.command, 200) as command,
       left(a.filter::text, 300) as filter, runs.changed, left(a.reason, 300) as reason, runs.first, runs.last,
       (select min(id) from rows having count(*) = %(window)s) as next
  from runs
 cross join lateral (select * from relay.audit a where a.id = runs.last limit 1) a
 order by runs.last desc

-- name: list_contents
-- The start of one message's headers and payload, as bytes. A dead message is found by its id, and a pending message by its ctid.
select substring(convert_to(c.headers::text, getdatabaseencoding()) for %(bytes)s),
       substring(coalesce(c.body, convert_to(c.payload::text, getdatabaseencoding())) for %(bytes)s), c.body is null
  from (select headers, payload, body from relay.dead where id = %(id)s and %(place)s::text is null
        union all
        select headers, payload, body from relay.outbox where ctid = %(place)s::text::tid and id = %(id)s) c

-- name: list_dead
-- The first matching rows of a window. The window's last row is returned even if it does not match, so that the next statement can continue
-- after it. The scan stops as soon as the page is full. Text is returned as bytes, as in admin/dead/page.
select nth, matches, id::text as position, id, sink, convert_to(kind, getdatabaseencoding()) as kind,
       convert_to(left(key, 200), getdatabaseencoding()) as key, attempts, left(error, 201) as error, died_at
  from (select row_number() over () as nth, w.* from ({window}) w) numbered
 where matches or nth = %(window)s
 limit %(rows)s

-- name: list_dead_groups
-- The rows of `list_dead`, counted by sink, kind and error. Error texts often differ in details, so Python merges similar groups.
select matches, sink, convert_to(kind, getdatabaseencoding()) as kind, error, count(*) as messages, max(died_at) as died_at,
       min(id) as id, max(nth) as nth
  from (select nth, matches, id, sink, kind, left(error, 200) as error, died_at
          from (select row_number() over () as nth, w.* from ({window}) w) numbered
         where matches or nth = %(window)s
         limit %(rows)s) m
 group by m.matches, m.sink, m.kind, m.error

-- name: sample_dead_groups
-- Estimate `list_dead_groups` for the ids under `below`, by sampling one in eight messages on about `pages` heap pages. Each sampled
-- message represents `weight` messages.
with share as (
  select least(1, %(pages)s::float8 * current_setting('block_size')::bigint / greatest(pg_relation_size('relay.dead'), 1)) as share
)
select true as matches, sink, convert_to(kind, getdatabaseencoding()) as kind, left(error, 200) as error, count(*) as messages,
       max(died_at) as died_at, (select 8 / share from share) as weight
  from relay.dead d tablesample system ((select 100 * share from share)) repeatable (0)
 where id < %(below)s and hashint8(id) & 7 = 0
   and (%(sink)s::text is null or sink = %(sink)s)
   and (%(kind)s::text is null or kind like relay.like_of(%(kind)s))
   and (%(error)s::text is null or strpos(error, %(error)s) > 0)
   and (%(expired)s::boolean is null or expired = %(expired)s)
 group by d.sink, d.kind, left(d.error, 200)

-- name: behind_key
-- The number of messages behind the stuck key `k`, up to a limit. Index: outbox_waiting.
(select count(*)
   from (select from relay.outbox o
          where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.run_at = 'infinity'
          limit %(most_waiting)s) behind)

-- name: blocker
-- The id of the dead message that blocks the stuck key `k`. Only 200 rows are read, because it is usually the sink's first dead message
-- after `upto`. Index: dead_by_sink.
(select d.id
   from (select d.id, d.sink, d.key, d.expired from relay.dead d
          where k.retry_at is null and (d.sink, d.id) > (k.sink, k.upto) and d.sink <= k.sink
          order by d.sink, d.id
          limit 200) d
  where d.key = k.key and not d.expired
  limit 1)

-- name: blockers
-- For each parked message at these ctids, the id of the dead message that blocks its key.
select id, dead
  from (select m.id, (select {dashboard/dashboard/blocker} from relay.stuck_keys k
                       where k.sink = m.sink and k.key_hash = relay.hash_of(m.key, null) and k.key = m.key) as dead
          from relay.messages m
         where m.place = any(%(places)s::text[]::tid[])
        offset 0) parked
 where dead is not null

-- name: blocking_dead
-- The given dead messages that block a key, each with the number of messages that wait behind it. admin/dead/discard uses the same rule.
select d.id, {dashboard/dashboard/behind_key}
  from relay.dead d
 cross join lateral (select * from relay.stuck_keys k
                      where k.sink = d.sink and k.key_hash = relay.hash_of(d.key, null) and k.key = d.key
                      limit 1) k
 where d.id = any(%(ids)s::bigint[]) and k.retry_at is null and d.id > k.upto and not d.expired

-- name: list_keys
-- Like `list_dead`.
select nth, matches, concat(sink, '|', key_hash, '|', encode(key_digest, 'hex')) as position,
       encode(key_digest, 'hex') as digest, sink, convert_to(left(key, 200), getdatabaseencoding()) as key, retry_at,
       left(reason, 200) as reason, since, {admin/keys/waits_for} as waits_for,
       {dashboard/dashboard/behind_key} as waiting, case when %(most_waiting)s > 0 then {dashboard/dashboard/blocker} end as dead
  from (select row_number() over () as nth, w.*, %(everything)s or w.retry_at is null as matches from ({window}) w) k
 where matches or nth = %(window)s
 limit %(rows)s

-- name: list_messages
-- Like `list_dead`, for a window of the index that has the chosen state.
select nth, matches,
       case when run_at is null then concat(shard, '|', id)
            when run_at < 'infinity' then concat(run_at, '|', place)
            else concat(relay.hash_of(key, null), '|', id, '|parked') end as position,
       id, place::text, convert_to(kind, getdatabaseencoding()) as kind,
       convert_to(left(key, 200), getdatabaseencoding()) as key, state, attempts, left(last_error, 201) as error, created_at,
       nullif(run_at, 'infinity') as run_at, (select o.priority from relay.outbox o where o.ctid = place) as priority
  from (select row_number() over () as nth, w.*,
               w.sink = %(sink)s and w.state = any(%(states)s::text[])
               and (%(kind)s::text is null or w.kind like relay.like_of(%(kind)s))
               and (%(key)s::text is null or w.key = %(key)s)
               and (%(error)s::text is null or strpos(w.last_error, %(error)s) > 0) as matches
          from ({window}) w) numbered
 where matches or nth = %(window)s
 limit %(rows)s

-- name: may_read_headers
select bool_and(has_column_privilege(name, 'headers', 'select'))
  from unnest(array['relay.messages', 'relay.dead', 'relay.history_batches']) name

-- name: outbox_pages
select pg_relation_size('relay.outbox') / current_setting('block_size')::bigint

-- name: search_pending
-- The matching messages in a range of ctids, with the fields of their trace. All `search_` statements return the same columns.
-- The placeholder `headers` is replaced by the column's name, or by null if the search involves no header.
select (m.place::text::point)[0]::bigint as major, (m.place::text::point)[1]::integer as minor, m.place::text as place, m.id, m.sink,
       convert_to(m.kind, getdatabaseencoding()) as kind, convert_to(left(m.key, 2000), getdatabaseencoding()) as key,
       m.message_id, convert_to(m.dedupe_key, getdatabaseencoding()) as dedupe_key, m.state, m.created_at, m.expires_at, o.priority,
       nullif(m.run_at, 'infinity') as at, c.claimed_at, c.worker, left(o.destination, 200) as destination, null as position,
       convert_to(jsonb_build_array(m.attempts, o.past_errors || array_remove(array[m.last_error], null))::text,
                  getdatabaseencoding()) as failures,
       left(case when m.sink = 'unrouted' then 'no route matches its kind'
                 when o.hold is not null
                 then (select format('hold %%s: %%s', h.id, h.reason) from relay.holds h where h.id = o.hold)
                 when m.run_at = 'infinity' and o.destination is not null
                 then (select {claims/destinations/wait_reason} from relay.destinations d where d.sink = m.sink and d.destination = o.destination)
                 when m.run_at = 'infinity'
                 then (select concat_ws(': ', case when k.retry_at is null then 'its key is blocked' else 'its key waits' end, k.reason)
                         from relay.stuck_keys k
                        where k.sink = m.sink and k.key_hash = relay.hash_of(m.key, null) and k.key = m.key)
                 else (select 'its sink is paused: ' || s.paused_reason from relay.sinks s where s.name = m.sink) end, 500) as reason
  from (select place, id, sink, kind, key, message_id, dedupe_key, {admin/messages/state} as state, run_at, expires_at, attempts, last_error,
               created_at
          from relay.messages m
         where place > %(after)s::text::tid and place < %(before)s::text::tid and (id <> all(%(skipped)s::bigint[])) is true
           and (id = %(id)s::bigint or message_id = %(message_id)s::uuid or key = any(%(texts)s::text[])
                or dedupe_key = any(%(texts)s::text[]) or kind = any(%(texts)s::text[]) or kind like relay.like_of(%(pattern)s::text)
                or %(jid)s::bytea is not null and substr(uuid_send(message_id), 1, 12) = %(jid)s::bytea
                or ({headers}::jsonb -> %(header)s::text) = any(%(header_values)s::text[]::jsonb[])) is true
         order by place
         limit %(rows)s) m
 cross join lateral (select o.past_errors, o.hold, o.destination, o.priority from relay.outbox o where o.ctid = m.place limit 1) o
  left join lateral (select c.claimed_at, c.worker from relay.claims c
                      where m.state = 'claimed' and c.sink = m.sink and m.id = any(c.ids) limit 1) c on true
 order by m.place

-- name: range_of_dead
-- The lower bound of the next search step, which covers `messages` dead messages from the id `highest` down. Also returns the lowest and
-- highest ids in the table. Index: dead_pkey.
select (select min(id) from (select id from relay.dead where id <= %(highest)s order by id desc limit %(messages)s) d),
       (select min(id) from relay.dead), (select max(id) from relay.dead)

-- name: search_dead
select id as major, 0 as minor, null as place, id, sink, convert_to(kind, getdatabaseencoding()) as kind,
       convert_to(left(key, 2000), getdatabaseencoding()) as key, message_id,
       convert_to(dedupe_key, getdatabaseencoding()) as dedupe_key, case when expired then 'expired' else 'dead' end as state,
       created_at, expires_at, priority, died_at as at, null as claimed_at, null as worker, null as destination, null as position,
       convert_to(jsonb_build_array(attempts, past_errors)::text, getdatabaseencoding()) as failures, error as reason
  from relay.dead d
 where id between %(lowest)s and %(highest)s and (id <> all(%(skipped)s::bigint[])) is true
   and (id = %(id)s::bigint or message_id = %(message_id)s::uuid or key = any(%(texts)s::text[])
        or dedupe_key = any(%(texts)s::text[]) or kind = any(%(texts)s::text[]) or kind like relay.like_of(%(pattern)s::text)
        or %(jid)s::bytea is not null and substr(uuid_send(message_id), 1, 12) = %(jid)s::bytea
        or ({headers}::jsonb -> %(header)s::text) = any(%(header_values)s::text[]::jsonb[])) is true
 order by d.id desc
 limit %(rows)s

-- name: range_of_delivered
-- Like `range_of_dead`, for history batches. A batch can hold one message or thousands. To avoid reading arrays, the number is estimated
-- from the stored size of `message_ids`, which is never compressed.
select (select min(batch)
          from (select batch, sum(messages) over (order by batch desc rows unbounded preceding) - messages as newer_messages
                  from (select batch, pg_column_size(message_ids) / 16 + 10 as messages
                          from relay.history_batches
                         where batch <= %(highest)s
                         order by batch desc
                         limit %(messages)s / 10 + 1) newest) running_totals
         where newer_messages < %(messages)s),
       (select min(batch) from relay.history_batches), (select max(batch) from relay.history_batches)

-- name: search_delivered
-- If `before` is given, the search resumes before that position in the batch `highest`. The history stores no dedupe_key.
select b.batch as major, m.ordinal as minor, null as place, m.id, b.sink, convert_to(m.kind, getdatabaseencoding()) as kind,
       convert_to(left(m.key, 2000), getdatabaseencoding()) as key, m.message_id, null as dedupe_key, 'delivered' as state,
       m.created_at, null as expires_at, null as priority, b.delivered_at as at, b.claimed_at, b.worker,
       left(m.destination, 200) as destination, left(m.position, 200) as position,
       convert_to((b.failures -> m.id::text)::text, getdatabaseencoding()) as failures, null as reason
  from relay.history_batches b
 cross join unnest(b.ids, b.message_ids, b.kinds, b.keys, b.created_ats, b.destinations, b.positions, {headers}::jsonb[])
            with ordinality as m (id, message_id, kind, key, created_at, destination, position, fields, ordinal)
 where b.batch between %(lowest)s and %(highest)s
   -- This test rules out most batches without unnesting their arrays.
   and (%(pattern)s::text is not null or %(header)s::text is not null or b.keys && %(texts)s::text[] or b.kinds && %(texts)s::text[]
        or %(jid)s::bytea is not null or %(id)s::bigint is not null and %(id)s::bigint = any(b.ids)
        or %(message_id)s::uuid is not null and %(message_id)s::uuid = any(b.message_ids))
   and (%(before)s::bigint is null or b.batch < %(highest)s or m.ordinal < %(before)s::bigint)
   and (m.id = %(id)s::bigint or m.message_id = %(message_id)s::uuid or m.key = any(%(texts)s::text[])
        or m.kind = any(%(texts)s::text[]) or m.kind like relay.like_of(%(pattern)s::text)
        or substr(uuid_send(m.message_id), 1, 12) = %(jid)s::bytea
        or (m.fields -> %(header)s::text) = any(%(header_values)s::text[]::jsonb[]))
 order by b.batch desc, m.ordinal desc
 limit %(rows)s

-- name: end_session
with pruned as (
  delete from relay.ended_sessions where expires_at < now()
)
insert into relay.ended_sessions (digest, expires_at) values (%(digest)s, now() + make_interval(secs => %(seconds)s))
    on conflict do nothing

-- name: ended_session
select true from relay.ended_sessions where digest = %(digest)s

-- name: propose_action
with pruned as (
  delete from relay.actions
   where changed_at < now() - case when confirmed_at is null then interval '1 day' else interval '30 days' end
)
insert into relay.actions (name, filter, chosen, counted, is_exact, person)
values (%(name)s, %(filter)s::text::jsonb, %(chosen)s::text::jsonb, %(counted)s, %(is_exact)s, %(person)s)
returning id

-- name: read_action
-- One action, or a page of the confirmed ones, the newest first. Index: actions_pkey. Requeued messages are followed for a day, which
-- is how long relay.arrived remembers them.
select id, name, filter::text, counted, is_exact, person, reason, counted_at, confirmed_at, changed_at, error,
       (outcome - 'followed')::text as outcome, outcome ? 'followed' and confirmed_at > now() - interval '1 day' as followed,
       case when finished_at is not null then 'finished'
            when confirmed_at is null and counted_at < now() - make_interval(secs => %(valid)s) then 'expired'
            when confirmed_at is null then 'counted'
            when runner is null then 'stopped'
            when changed_at < now() - make_interval(secs => %(silence)s) then 'interrupted'
            else 'running' end as state
  from relay.actions
 where (id = %(id)s::bigint or %(id)s::bigint is null and confirmed_at is not null)
   and id < coalesce(%(after)s::text::bigint, 9223372036854775807)
 order by id desc
 limit %(rows)s

-- name: confirm_action
-- Confirm an action. Only the person who saw the count may do so, and only while the count is recent. Submitting the form twice changes
-- nothing.
update relay.actions
   set confirmed_at = clock_timestamp(), reason = %(reason)s
 where id = %(id)s and person = %(person)s and confirmed_at is null and counted_at >= now() - make_interval(secs => %(valid)s)
returning id

-- name: take_action
-- Assign an action to a runner thread. Any previous runner stops when it next reports progress.
update relay.actions
   set runner = %(runner)s, changed_at = clock_timestamp(), error = null
 where id = %(id)s and confirmed_at is not null and finished_at is null
returning name, filter::text, chosen::text, reason

-- name: report_action
-- Add a batch's outcomes to an action. Returns false if somebody has stopped it or taken it over; the batch still counts.
update relay.actions a
   set outcome = a.outcome || (select coalesce(jsonb_object_agg(key, value::bigint + coalesce((a.outcome ->> key)::bigint, 0)), '{}')
                                 from jsonb_each_text(%(more)s::text::jsonb)),
       changed_at = clock_timestamp()
 where id = %(id)s
returning runner is not distinct from %(runner)s

-- name: follow_messages
-- Store the requeued messages, so that their outcomes can be reported. An action without an exact count may cover millions of messages.
-- Only its first batch is stored, because `report_action` rewrites the whole list after every batch.
update relay.actions
   set outcome = jsonb_set(outcome, '{followed}', coalesce(outcome -> 'followed', '[]') || %(messages)s::text::jsonb)
 where id = %(id)s and (is_exact or not outcome ? 'followed')

-- name: followed_messages
select (outcome -> 'followed')::text from relay.actions where id = %(id)s

-- name: same_hold
-- The hold with these filters and this reason that was created after `since`, and is still in force.
select id
  from relay.holds
 where until > now() and since >= %(since)s::timestamptz and reason = %(reason)s
   and (sink, kind, key, header, header_values)
       is not distinct from (%(sink)s::text, %(kind)s::text, %(key)s::text, %(header)s::text, %(header_values)s::text[]::jsonb[])

-- name: end_action
update relay.actions
   set runner = null, changed_at = clock_timestamp(), error = %(error)s,
       finished_at = case when %(finished)s then clock_timestamp() end
 where id = %(id)s and runner = coalesce(%(runner)s::uuid, runner)
