-- Claim free messages of an unordered sink: lock the oldest that no claim has, keep as many as fit, note the lease. Nothing
-- is written to them. Whoever claims at the same moment holds the same locks, so once they are ours a second look, with a
-- snapshot of its own, tells what was claimed since this statement began. A row that was changed since then is locked where
-- this statement cannot read it, and left to the next claim. Where nothing is left of what was locked, one row comes that is
-- empty: there may be more.
-- Cut by size before reading, but always take one. Where that one is too large, where claims died with it, or where the
-- caller asks for it, it comes alone and without its data, which is read once the claim stands: should that kill the
-- reader, the claim's death counts.
-- (held: what claims have by now; by way of an array, which the planner takes for small whatever the statistics say, and so
-- for one to be hashed.)
with holds as materialized (
  select h.id, relay.like_of(h.kind) as kind_like, h.key, h.header, h.header_values
    from relay.holds h
   where h.until > statement_timestamp() and coalesce(h.sink, %(sink)s) = %(sink)s
), held as materialized (
  select array(select id from (select unnest(c.ids) as id from relay.claims c where c.sink = %(sink)s) claimed
                where id > %(after)s) as ids,
         array(select c.token from relay.claims c where c.sink = %(sink)s) as tokens
), picked as materialized (
  select array_agg(counted.ctid) as ctids,
         max(counted.size) filter (where counted.suspects > 0 or counted.bytes > %(bytes)s or %(apart)s) as unread
    from (select sized.ctid, sized.bytes as size,
                 row_number() over first_to_this as nth,
                 sum(sized.bytes) over first_to_this as bytes,
                 count(*) filter (where sized.suspect) over first_to_this as suspects
            from (select f.ctid, f.id,
                         case when %(apart)s
                              then coalesce(octet_length(f.body), pg_column_size(f.payload))
                                   + coalesce(pg_column_size(f.headers), 0)
                              else coalesce(octet_length(f.body),
                                            case when pg_column_compression(f.payload) is null
                                                 then pg_column_size(f.payload)
                                                 else octet_length(f.payload::text) end)
                                   + coalesce(octet_length(f.headers::text), 0) end
                         + coalesce(octet_length(f.key), 0) as bytes,
                         f.deaths >= 2 as suspect
                    from relay.outbox f
                   where f.sink = %(sink)s and f.shard = 0 and f.run_at is null and f.id > %(after)s
                     and f.id not in (select unnest(held.ids) from held)
                     and (select s.paused_at is null and s.shards = 0 and not s.resharding
                            from relay.sinks s where s.name = %(sink)s)
                   order by f.id
                   limit %(messages)s
                     for update of f skip locked) sized
          window first_to_this as (order by sized.id rows unbounded preceding)) counted
   where counted.nth = 1 or (counted.bytes <= %(bytes)s and counted.suspects = 0)
), since as materialized (
  select relay.newly_claimed(%(sink)s, held.tokens) as ids from picked cross join held where picked.ctids is not null
), taken as materialized (
  select o.ctid, o.id,
         case when (select unread from picked) is null then o.kind end as kind,
         case when (select unread from picked) is null then o.key end as key,
         case when (select unread from picked) is null then o.payload end as payload,
         case when (select unread from picked) is null then o.body end as body,
         case when (select unread from picked) is null then o.headers end as headers,
         o.message_id, case when o.attempts > 0 then least(o.attempts, 2147483646) + 1 end as attempt, o.created_at,
         o.prior_tokens, o.max_attempts, o.deaths, (select unread from picked) as unread, o.destination,
         case when exists (table holds)
              then (select h.id from holds h
                     where relay.matches(o.kind, o.key, o.headers, h.kind_like, h.key, h.header, h.header_values)
                     limit 1) end as hold,
         case when o.expires_at <= statement_timestamp() then true end as expired,
         case when o.due_at > o.created_at and o.last_error is null then o.due_at end as scheduled_for
    from relay.outbox o
   where o.ctid = any((select ctids from picked)::tid[]) and o.id not in (select unnest(since.ids) from since)
), claim as (
  insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)
  select %(token)s, %(sink)s, %(worker)s, clock_timestamp(),
         clock_timestamp() + make_interval(secs => %(lease)s), array_agg(taken.id)
    from taken
  having count(*) > 0
  returning claimed_at
)
select taken.*, null::smallint, null::bigint, claim.claimed_at
  from picked
  left join (taken cross join claim) on true
 where picked.ctids is not null
