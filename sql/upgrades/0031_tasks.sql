-- An index for Celery's tasks.

create index concurrently if not exists outbox_tasks on relay.outbox (message_id) where headers operator(pg_catalog.?) 'celery';
