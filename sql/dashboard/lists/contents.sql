-- The beginning of what one message carries, as bytes: a dead one by dead_pkey, a live one at its place.
select substring(convert_to(c.headers::text, getdatabaseencoding()) for %(bytes)s),
       substring(coalesce(c.body, convert_to(c.payload::text, getdatabaseencoding())) for %(bytes)s), c.body is null
  from (select headers, payload, body from relay.dead where id = %(id)s and %(place)s::text is null
        union all
        select headers, payload, body from relay.outbox where ctid = %(place)s::text::tid and id = %(id)s) c
