-- The message_ids that begin with one of Sidekiq's jids. Run by relay/admin/jids.py.

-- name: pending
select distinct message_id from relay.messages where substr(uuid_send(message_id), 1, 12) = any(%(jids)s::bytea[])

-- name: dead
select distinct message_id from relay.dead where substr(uuid_send(message_id), 1, 12) = any(%(jids)s::bytea[])

-- name: anywhere
-- Search the same tables as history/trace/find, in one snapshot.
select distinct message_id
  from (select message_id from relay.outbox
         union all
        select message_id from relay.dead
         union all
        select unnest(message_ids) from relay.history_batches where delivered_at >= coalesce(%(since)s::timestamptz, '-infinity')
         union all
        select message_id from relay.ledger
         union all
        select message_id from relay.arrived) stored
 where substr(uuid_send(message_id), 1, 12) = any(%(jids)s::bytea[])
