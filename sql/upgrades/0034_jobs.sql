-- An index for Sidekiq's jobs.

create index concurrently if not exists outbox_jobs on relay.outbox (message_id) where headers operator(pg_catalog.?) 'sidekiq';
