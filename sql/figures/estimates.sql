-- As counts.sql, from about so many pages of each table, however large it is. The same pages are taken each time: they stay
-- in the cache, and the estimate does not jump. The last column is the age of the oldest ready message on these pages.
with shares as (
  select least(1, %(pages)s::float8 / greatest(pg_relation_size('relay.outbox') / page, 1)) as outbox,
         least(1, %(pages)s::float8 / greatest(pg_relation_size('relay.dead') / page, 1)) as dead,
         least(1, %(pages)s::float8 / greatest(pg_relation_size('relay.stuck_keys') / page, 1)) as keys
    from (select current_setting('block_size')::bigint as page) block
), sample (sink, state, weight, due_at) as (
  select o.sink,
         case when o.run_at is null then 'ready'
              when o.run_at < 'infinity' then case when o.last_error is null then 'later' else 'retrying' end
              when o.hold is not null or o.destination is not null then 'held'
              else 'keys' end,
         (select 1 / outbox from shares), case when o.run_at is null then greatest(o.due_at, o.created_at, 'epoch') end
    from relay.outbox o tablesample system ((select 100 * outbox from shares)) repeatable (0)
  union all
  select d.sink, case when d.expired then 'expired' else 'dead' end, (select 1 / dead from shares), null
    from relay.dead d tablesample system ((select 100 * dead from shares)) repeatable (0)
  union all
  select k.sink, case when k.retry_at is null then 'blocked_keys' else 'stuck_keys' end, (select 1 / keys from shares), null
    from relay.stuck_keys k tablesample system ((select 100 * keys from shares)) repeatable (0)
)
select case when sink = 'unrouted' or sink in (select name from relay.sinks) then sink else '' end, state,
       round(sum(weight))::bigint, extract(epoch from now() - least(min(due_at), now()))::float8
  from sample
 group by 1, 2
