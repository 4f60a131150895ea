-- What a live message carries; JSON as bytes.
select convert_to(payload::text, getdatabaseencoding()), body from relay.outbox where ctid = any(%(ctids)s) and id = %(id)s
