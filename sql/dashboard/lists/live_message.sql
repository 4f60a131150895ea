-- One live message without what it carries. No index has all ids, so it is found at its place.
select m.id, m.sink, convert_to(m.kind, getdatabaseencoding()) as kind,
       convert_to(left(m.key, 2000), getdatabaseencoding()) as key, m.message_id,
       convert_to(m.dedupe_key, getdatabaseencoding()) as dedupe_key, m.state, m.attempts, m.last_error as error,
       (select o.past_errors from relay.outbox o where o.ctid = %(place)s::text::tid) as past_errors,
       m.created_at, nullif(m.run_at, 'infinity') as run_at, m.expires_at
  from relay.messages m
 where m.place = %(place)s::text::tid and m.id = %(id)s
