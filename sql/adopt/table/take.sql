-- As workers that claim with "for update skip locked", or by an update that names the state that it expects: both lock the
-- row. What "waiting" means, and the order, comes from the configuration.
  select t.{id}::text as id, {queue} as queue, {kind} as kind, {body} as body, {key} as key, {run_at} as run_at,
         {attempts} as attempts, {max_attempts} as max_attempts, {priority} as priority, null::text as headers
    from {jobs} t
   where {waiting}
     and ({due} or {is_due})
     and (%(queues)s::text[] is null or {queue} = any (%(queues)s::text[]))
     and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
     and t.{id} <> all (%(staying)s::text[]::{id_type}[])
     and (%(share)s = 100 or relay.bucket_of({key}, t.{id}::text, null) < %(share)s)
   order by {order}
   limit %(limit)s
     for update of t skip locked
