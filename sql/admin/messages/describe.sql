-- Messages that are still where they were found, without what they carry. (Bytes: as in dead_page.sql.)
select m.id, m.sink, convert_to(m.kind, getdatabaseencoding()), convert_to(left(m.key, 2000), getdatabaseencoding()),
       m.message_id, convert_to(m.dedupe_key, getdatabaseencoding()), m.state, m.attempts, m.last_error, m.created_at,
       nullif(m.run_at, 'infinity'), m.expires_at
  from relay.messages m
 where m.place = any(%(ctids)s) and m.id in (select unnest(%(ids)s::bigint[])) is true
 order by m.id
