-- The rule of Channel._get (kombu 5.7: kombu/transport/sqlalchemy/__init__.py): visible rows by timestamp, then id.
  select j.id::text as id, q.name::text as queue, t.kind, j.payload as body, null::text as key, t.run_at, t.attempts,
         null::integer as max_attempts, null::integer as priority, null::text as headers
{waiting}
     -- The lead stays unlocked. "offset" in the outer query would lock the rows that it skips.
     and (%(lead)s = 0 or j.id >= (select j.id {waiting} order by j."timestamp", j.id offset %(lead)s limit 1))
   order by j."timestamp", j.id
   limit %(limit)s
