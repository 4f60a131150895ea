-- Write messages anew, in their order: those of the history that are chosen (`batches` and `ids`, in pairs), then those that
-- the source has not delivered yet (`ctids`, `dead`). A job that was handed over early keeps its time. With due_at no lock is
-- taken on the keys of a strict sink: a thousand of them at once would deadlock with writers. Headers that are too deep to be
-- sent stay as they are, as in relay.set_run_at.
-- A message that is still live keeps its dedupe_key and its expiry: a writer who cancels or replaces it must reach this copy too.
insert into relay.outbox (sink, kind, key, payload, body, headers, message_id, max_attempts, created_at, run_at, due_at,
                          dedupe_key, expires_at, on_duplicate, max_wait, copies)
select %(target)s, m.kind, m.key, m.payload, m.body,
       case when m.headers @? 'strict $.**{200}' then m.headers
            else (coalesce(m.headers, '{}') - 'relay.at') || jsonb_build_object('relay.replay', %(id)s::bigint) end,
       m.message_id, m.max_attempts, m.created_at,
       case when jsonb_typeof(m.headers -> 'relay.at') = 'number' and m.headers -> 'relay.at' between '0' and '253402300799'
            then to_timestamp(round((m.headers -> 'relay.at')::numeric, 6)) else m.run_at end,
       clock_timestamp(), m.dedupe_key, m.expires_at, m.on_duplicate, m.max_wait, m.copies
  from (select h.batch, h.id, h.kind, h.key, h.payload, h.body, h.headers, h.message_id, h.max_attempts, h.created_at,
               null::timestamptz as run_at, null as dedupe_key, null::timestamptz as expires_at, null as on_duplicate,
               null::interval as max_wait, null::integer as copies
          from relay.history h
         where h.sink = %(source)s and h.batch = any(array(select distinct unnest(%(batches)s::bigint[])))
           and ((h.batch, h.id) in (select unnest(%(batches)s::bigint[]), unnest(%(ids)s::bigint[]))) is true
         union all
        select null, o.id, o.kind, o.key, o.payload, o.body, o.headers, o.message_id, o.max_attempts, o.created_at,
               case when o.run_at < 'infinity' and o.last_error is null then o.run_at end,
               o.dedupe_key, o.expires_at, o.on_duplicate, o.max_wait, least(coalesce(o.copies, 1), 32766) + 1
          from relay.outbox o
         where o.ctid = any(%(ctids)s::tid[])
         union all
        select null, d.id, d.kind, d.key, d.payload, d.body, d.headers, d.message_id, d.max_attempts, d.created_at, null,
               null, d.expires_at, null, null, null
          from relay.dead d
         where d.id = any(%(dead)s::bigint[])) m
 order by m.batch nulls last, m.id
