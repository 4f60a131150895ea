-- Messages of adopted jobs, in their order. Attempts are carried over: where the job has no limit above them, the sink's own
-- attempts come on top. Answers those that no route matched. During a cut-over each keeps its native row, found in an object
-- so that no plan compares all with all; and the batch enters the ledger.
with saved as materialized (
  select jsonb_object_agg(s.id, s.job::text) as jobs from (
{save}
  ) s
), inserted as (
  insert into relay.outbox (sink, kind, key, payload, body, headers, message_id, run_at, attempts, max_attempts, native)
  select %(sink)s::text, m.kind, m.key, m.payload::json, m.body, m.headers::jsonb, m.message_id, m.run_at::timestamptz,
         m.attempts,
         case when m.max_attempts > m.attempts then m.max_attempts
              when m.attempts > 0
              then m.attempts + coalesce((select s.max_attempts from relay.sinks s where s.name = %(sink)s), 20) end,
         ((select jobs from saved) ->> m.native_id)::json
    from unnest(%(kind)s::text[], %(key)s::text[], %(payload)b::text[], %(body)s::bytea[], %(headers)b::text[],
                %(message_id)s::uuid[], %(run_at)s::text[], %(attempts)s::integer[], %(max_attempts)s::integer[],
                %(ids)s::text[])
           with ordinality as m(kind, key, payload, body, headers, message_id, run_at, attempts, max_attempts, native_id, nth)
   order by m.nth
  returning id, message_id, sink, headers ->> 'native_id' as native_id
), noted as (
  insert into relay.moves (adoption, ids, native_ids)
  select %(adoption)s, array_agg(i.id), array_agg(i.native_id) from inserted i where %(ledger)s having count(*) > 0
)
select i.message_id from inserted i where i.sink = 'unrouted'
