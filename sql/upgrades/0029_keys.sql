-- An index for the priorities of ordered sinks.

create index concurrently if not exists outbox_keys on relay.outbox (sink, relay.hash_of(key, null), id)
 where (run_at is null and key is not null and (priority <> 'normal' or fair_group is not null)) is true;
