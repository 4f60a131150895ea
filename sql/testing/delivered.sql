delete from relay.outbox where id = %(id)s::bigint
