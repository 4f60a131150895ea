-- Inside a settle, before delivered messages are deleted: they enter the history as one row. Rows are read in the order of
-- their places, and so are the receipts. If other rows are in these places by now, nothing is written; where `ids` is null,
-- the rows are locked. Only a row that nobody has changed still names the transaction that wrote it.
with batch as materialized (
  select array_agg(o.id) as ids, array_agg(o.message_id) as message_ids, array_agg(o.kind) as kinds, array_agg(o.key) as keys,
         array_agg(o.payload) as payloads, array_agg(o.body) as bodies, array_agg(o.headers) as headers,
         array_agg(o.max_attempts) as max_attempts, array_agg(o.created_at) as created_ats,
         array_agg(case when o.due_at is null and o.last_error is null then o.xmin end) as transactions,
         jsonb_object_agg(o.id, jsonb_build_array(o.attempts, o.past_errors || o.last_error, o.prior_tokens))
           filter (where o.last_error is not null) as failures
    from relay.outbox o
   where o.ctid = any(%(ctids)s) and case when o.run_at is null then o.sink = %(sink)s end
), stored as (
  insert into relay.history_batches (sink, claimed_at, worker, bytes, ids, message_ids, kinds, keys, payloads, bodies, headers,
                                     max_attempts, created_ats, transactions, failures, destinations, positions)
  select %(sink)s, to_timestamp(%(claimed)s), %(worker)s, %(bytes)s, batch.*,
         string_to_array(%(destinations)s, E'\n', ''), string_to_array(%(positions)s, E'\n', '')
    from batch
   where batch.ids = coalesce(%(ids)s::bigint[], batch.ids)
)
select batch.ids = %(ids)s::bigint[] from batch
