-- Give messages up: they leave the queue and wait for a person. (ctids, keep_token: as in settle_retry.sql.) An id
-- can come again, after a fail-over to a logical replica: that message gets a new one here. Fences know it by the old id
-- and would misjudge it, so a token that nobody knows keeps it in doubt. What was not tried any more has no attempt of
-- this claim.
with gone as (
  delete from relay.outbox
   where ctid = any(%(ctids)s)
  returning *, (%(reasons)s::text[])[array_position(%(ids)s::bigint[], id)] as reason,
            relay.add_token(prior_tokens, %(keep_token)s::uuid) as tokens,
            (select nextval('relay.outbox_id_seq') from relay.dead d where d.id = outbox.id) as new_id
)
insert into relay.dead (id, sink, shard, kind, key, payload, body, headers, message_id, attempts, max_attempts,
                        dedupe_key, deaths, prior_tokens, error, past_errors, created_at, expires_at, copies, expired)
select coalesce(new_id, id), sink, shard, kind, key, payload, body, headers, message_id,
       least(attempts::bigint + case when id = any(%(untried)s::bigint[]) then 0 else 1 end, 2147483647), max_attempts,
       dedupe_key, deaths, case when new_id is null or tokens is null then tokens else array[gen_random_uuid()] end, reason,
       relay.remember(past_errors, last_error, reason, attempts), created_at, expires_at, copies,
       id = any(%(expired)s::bigint[])
  from gone
