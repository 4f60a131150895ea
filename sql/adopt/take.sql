-- Jobs that a library's own statement has locked, in its order. Bodies come until they fill the batch, but always the first;
-- the others are let go with the transaction. One that is too large stays unread. A time is passed on as it is written here,
-- unless it is the end of a head start.
with taken as materialized (
{take}
), numbered as (
  select taken.*, row_number() over () as nth, octet_length(taken.body) as size,
         sum(octet_length(taken.body)) over (rows unbounded preceding) as bytes,
         coalesce(taken.run_at = any ({ends}), false) as reserved
    from taken
)
select n.id, n.queue, n.kind,
       case when n.size <= %(message_bytes)s and (n.nth = 1 or n.bytes <= %(bytes)s) then n.body end as body,
       n.key, case when n.run_at > clock_timestamp() and not n.reserved then n.run_at::text end as run_at,
       n.attempts, n.max_attempts, n.priority, n.headers, n.size,
       n.reserved and n.run_at > now() as reserved
  from numbered n
 order by n.nth
