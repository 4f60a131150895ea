-- Messages that no route matched. No index has scheduled messages by sink, so only the next 10,000 of these are looked at.
with unrouted as (
  (select kind, created_at from relay.outbox where sink = 'unrouted' and shard = 0 and run_at is null order by id limit 10001)
  union all
  select kind, created_at
    from (select sink, kind, created_at from relay.outbox where run_at < 'infinity' order by run_at limit 10000) next
   where sink = 'unrouted'
)
select format('messages that no route matches: %s, the first since %s UTC, of kinds such as %s',
              case when count(*) > 10000 then 'more than 10,000' else to_char(count(*), 'FM99,990') end,
              to_char(min(created_at) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'),
              array_to_string((array_agg(distinct '"' || kind || '"'))[:5], ', ')),
       'relay messages list --sink unrouted'
  from unrouted
having count(*) > 0
