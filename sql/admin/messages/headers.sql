-- The headers of a live message, as bytes.
select convert_to(headers::text, getdatabaseencoding()) from relay.outbox where ctid = any(%(ctids)s) and id = %(id)s
