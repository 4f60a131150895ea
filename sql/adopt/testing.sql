-- The contract suite for libraries: relay/adopt/testing/.

-- name: add_sink
insert into relay.sinks (name) values (%(sink)s)

-- name: messages
select o.headers ->> 'native_id', o.kind, o.key, o.payload::text, o.body, o.headers::text, o.attempts, o.max_attempts,
       extract(epoch from o.run_at - clock_timestamp())::float8, o.message_id
  from relay.outbox o
 order by o.id

-- name: places
select ctid::text from relay.outbox order by id

-- name: forget_head_starts
delete from relay.head_starts
