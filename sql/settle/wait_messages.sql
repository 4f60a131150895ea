-- Messages that wait for an earlier one of their key, and that one itself, leave the ready index. Those behind it may not be in the
-- claim, so an open transaction can be cancelling one. It stays ready then, above the id up to which its key may be sent.
update relay.outbox
   set run_at = 'infinity',
       destination = null,
       attempts = least(attempts, 2147483646) + (%(counts)s::integer[])[array_position(%(ids)s::bigint[], id)],
       prior_tokens = relay.add_token(prior_tokens, (%(keep_token)s::uuid[])[array_position(%(ids)s::bigint[], id)]),
       past_errors = relay.remember(past_errors, last_error,
                                    coalesce((%(reasons)s::text[])[array_position(%(ids)s::bigint[], id)], last_error),
                                    attempts),
       last_error = coalesce((%(reasons)s::text[])[array_position(%(ids)s::bigint[], id)], last_error)
 where ctid = any(array(
         select case when wanted.reason is not null then found.place
                     else (select b.ctid from relay.outbox b where b.ctid = found.place for update skip locked) end
           from unnest(%(shards)s::smallint[], %(ids)s::bigint[], %(reasons)s::text[]) as wanted (shard, id, reason)
          cross join lateral (
                select o.ctid as place
                  from relay.outbox o
                 where o.sink = %(sink)s and o.shard = wanted.shard and o.run_at is null and o.id = wanted.id
                 limit 1) found))
