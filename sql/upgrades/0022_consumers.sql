-- Idempotent consumers.

create table relay.processed_messages (
  digest        uuid primary key,
  processed_at  timestamptz not null,
  expires_at    timestamptz not null,
  consumer      text not null,
  message_id    text not null
) with (autovacuum_vacuum_scale_factor = 0.05);
comment on table relay.processed_messages is 'The messages that each consumer has applied. Written by relay.first_delivery.';
comment on column relay.processed_messages.digest is 'The first 128 bits of the SHA-256 of consumer and message_id.';
comment on column relay.processed_messages.processed_at is 'The time of the first delivery.';
comment on column relay.processed_messages.expires_at is 'The end of the retention. Later calls delete the row.';
comment on column relay.processed_messages.consumer is 'The name of the consumer.';
comment on column relay.processed_messages.message_id is 'The id of the message.';
