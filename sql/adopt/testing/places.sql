select ctid::text from relay.outbox order by id
