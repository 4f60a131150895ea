-- One dead message without what it carries. Index: dead_pkey.
select id, sink, convert_to(kind, getdatabaseencoding()) as kind, convert_to(left(key, 2000), getdatabaseencoding()) as key,
       message_id, convert_to(dedupe_key, getdatabaseencoding()) as dedupe_key,
       case when expired then 'expired' else 'dead' end as state, attempts, error, past_errors, created_at, died_at, expires_at
  from relay.dead
 where id = %(id)s
