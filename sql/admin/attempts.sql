-- The failed attempts of one message, as bytes. A dead message is found by its id, and a pending message by its ctid (`place`). Run by
-- relay/admin/attempts.py.

-- name: failed_attempts
select convert_to(failed_attempts::text, getdatabaseencoding()) from relay.dead where id = %(id)s and %(place)s::text is null
union all
select convert_to(o.failed_attempts::text, getdatabaseencoding())
  from relay.outbox o
 where o.ctid = %(place)s::text::tid and exists (select from relay.messages m where m.place = %(place)s::text::tid and m.id = %(id)s)

-- name: error_texts
select convert_to(error_texts::text, getdatabaseencoding()) from relay.dead where id = %(id)s and %(place)s::text is null
union all
select convert_to(error_texts::text, getdatabaseencoding()) from relay.outbox where ctid = %(place)s::text::tid and id = %(id)s
