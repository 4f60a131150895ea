-- Expired messages that no claim has, with their sizes: they are copied, and a batch must not take long.
select o.ctid, o.id, o.sink, coalesce(pg_column_size(o.payload), pg_column_size(o.body))::bigint
                             + coalesce(pg_column_size(o.headers), 0) + coalesce(pg_column_size(o.key), 0)
  from relay.outbox o
 where o.expires_at <= now() and o.prior_tokens is null
   and o.id not in (select unnest(array(select unnest(c.ids) from relay.claims c where c.sink >= '')))
 order by o.expires_at
 limit %(messages)s
   for update of o skip locked
