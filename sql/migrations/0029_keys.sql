-- The ready messages of a key that have a priority or a group. An ordered sink needs them when one of them overtakes other keys.
-- An ordinary message has no entry. Because of "is true", statements that repeat the condition can use no other index.
create index concurrently if not exists outbox_keys on relay.outbox (sink, relay.hash_of(key, null), id)
 where (run_at is null and key is not null and (priority <> 'normal' or fair_group is not null)) is true;
