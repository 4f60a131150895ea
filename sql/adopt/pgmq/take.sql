-- The rule of pgmq.read (pgmq/pgmq: pgmq-extension/sql/pgmq.sql): what is visible, oldest first. What was never read and is
-- not visible yet is delayed; what was read and is not visible may be at work.
  select j.msg_id::text as id, null::text as queue, coalesce(j.message ->> %(kind_field)s::text, %(kind)s::text) as kind,
         j.message::text as body, null::text as key, j.vt as run_at, j.read_ct::integer as attempts,
         null::integer as max_attempts, null::integer as priority, j.headers::text as headers
    from {jobs} j
   where (j.vt <= clock_timestamp() or j.read_ct = 0 and {is_due})
     and %(queues)s::text[] is null
     and (%(kinds)s::text[] is null
          or coalesce(j.message ->> %(kind_field)s::text, %(kind)s::text) like any (%(kinds)s::text[]))
     and j.msg_id <> all (%(staying)s::text[]::bigint[])
     and (%(share)s = 100 or relay.bucket_of(null, j.msg_id::text, null) < %(share)s)
   order by j.msg_id
   limit %(limit)s
     for update of j skip locked
