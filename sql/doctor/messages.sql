-- Checks of `relay doctor` in the area "messages". Every statement is run, and is named after its finding code in
-- relay/doctor/kinds.toml. Each row has a description, a command that fixes it, and optionally a different code.

-- name: daily_tables_missing
-- Relays create the ledger's daily partitions days ahead, so a missing partition suggests that an event trigger prevents it.
with tomorrow as (
  select to_char((now() + interval '24 hours') at time zone 'UTC', 'YYYYMMDD') as day
), missing (purpose) as (
  -- Once its default partition has rows, the ledger gets no daily ones.
  select 'the ledger of a cut-over' from tomorrow t
   where exists (select from relay.cutovers c where c.finished_at is null) and to_regclass('relay.ledger_' || t.day) is null
     and coalesce(pg_relation_size(to_regclass('relay.ledger_default')), 0) = 0
)
select format('relays have not made tomorrow''s table for %s; these event triggers run when they try: %s', m.purpose,
              string_agg(quote_ident(e.evtname), ', ' order by e.evtname)), null
  from missing m cross join pg_event_trigger e
 where e.evtenabled in ('O', 'A') and exists (select from relay.live_relays) and not ({admin/replication/is_prepared})
 group by m.purpose
 order by m.purpose

-- name: sink_unavailable
-- The failures that relays have recorded. The doctor sends nothing, so its broker checks cannot see a refusal of the send itself.
select format('relays cannot deliver: %s', f.reason), 'relay status', 'sink_unavailable', s.name
  from relay.sinks s
 cross join lateral (
       select min(r.circuits ->> s.name) from relay.live_relays r
        union all
      (select format('destination "%s" is unavailable: %s', left(d.destination, 200), d.reason)
         from relay.destinations d
        where d.sink = s.name and d.failures > 0
        order by d.destination
        limit 5)) f (reason)
 where f.reason is not null and s.paused_at is null
 order by s.name, f.reason

-- name: unknown_sink
-- Unconfigured sinks that pending messages name. The skip scan is limited, because writers can name any number of sinks.
with recursive waiting as not materialized (
  select sink, {admin/messages/waiting_state} as state
    from relay.outbox
   where (run_at is not null) is true
), used_sinks (state, sink, ordinal) as (
  select state, '', 0 from unnest(array['due', 'later', 'retrying', 'keyed', 'held']) as state
  union all
  select state,
         case when state = 'due'
              then (select o.sink from relay.outbox o where o.run_at is null and o.sink > used_sinks.sink order by o.sink limit 1)
              else (select w.sink from waiting w where w.state = used_sinks.state and w.sink > used_sinks.sink order by w.sink limit 1) end,
         ordinal + 1
    from used_sinks
   where used_sinks.sink is not null and ordinal <= 20 + (select count(*) from relay.sinks)
)
select format('messages name the sink "%s", which is not configured', sink),
       format('relay messages list --sink=''%s''', replace(sink, '''', '''\'''''))
  from used_sinks
 where sink not in ('', 'unrouted') and not exists (select from relay.sinks s where s.name = used_sinks.sink)
 group by sink
 order by sink
 limit 20

-- name: unrouted_messages
-- Messages that matched no route. At most 10,001 ready messages and 10,001 other messages are read.
with unrouted as (
  (select kind, created_at from relay.outbox where sink = 'unrouted' and run_at is null order by shard, id limit 10001)
  union all
  (select kind, created_at
     from relay.outbox
    where (run_at is not null) is true and sink = 'unrouted'
      and {admin/messages/waiting_state} in ('later', 'retrying', 'keyed', 'held')
    limit 10001)
)
select format('messages that no route matches: %s, the first since %s UTC, of kinds such as %s',
              case when count(*) > 10000 then 'more than 10,000' else to_char(count(*), 'FM99,990') end,
              to_char(min(created_at) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'),
              array_to_string((array_agg(distinct '"' || kind || '"'))[:5], ', ')),
       'relay messages list --sink unrouted'
  from unrouted
having count(*) > 0
