-- Pure functions of a message's columns.
--
-- The files of this folder are installed in the order of their names. PostgreSQL parses a body that is not a string when it creates the
-- function, so whatever such a body calls must come earlier: in the same file, or in this one.

-- The hash that determines a message's bucket and shard.
create or replace function relay.hash_of(key text, message_id uuid) returns bigint
language sql immutable parallel safe
-- Hash partitioning uses these functions too, so PostgreSQL cannot change their results without breaking pg_upgrade.
return case when key is null then uuid_hash_extended(message_id, 0) else hashtextextended(key collate "C", 0) end;

-- Assigns a message to one of the 100 buckets from which a route's `share` selects. Deduplication is per sink, so messages with the same
-- dedupe_key must reach the same sink. That is why the dedupe_key is hashed if the message has no key.
create or replace function relay.bucket_of(key text, dedupe_key text, message_id uuid) returns bigint
language sql immutable parallel safe
return pg_catalog.abs(relay.hash_of(coalesce(key, dedupe_key), message_id) operator(pg_catalog.%) 100);
comment on function relay.bucket_of is 'Bucket of a message, 0 to 99: by its key, else its dedupe_key, else its id.';

-- The shard uses the high bits of the hash, so that it is independent of the bucket. relay.route() contains a copy of this expression,
-- because a writer may lack the privilege to call this function.
create or replace function relay.shard_of(key text, message_id uuid, shards integer) returns smallint
language sql immutable parallel safe
return coalesce(abs((relay.hash_of(key, message_id) >> 32) % nullif(shards, 0)), 0)::smallint;
comment on function relay.shard_of is 'The shard of a message, given the number of shards of its sink. Always 0 in an unordered sink.';

-- Validates the `sink` that a writer supplies: 'a', or 'a,b' for several sinks. relay.route_special() rejects repeated names.
create or replace function relay.names_sinks(sink text) returns boolean
language sql immutable parallel safe
-- The lengths are checked separately, because bounded repetitions would make the pattern fifteen times slower.
return sink operator(pg_catalog.~) '^[a-z0-9_-]+(,[a-z0-9_-]+)*$'
   and (pg_catalog.length(sink) operator(pg_catalog.<=) 63
        or pg_catalog.length(sink) operator(pg_catalog.<=) 1024 and sink operator(pg_catalog.!~) '[^,]{64}');
comment on function relay.names_sinks is
  'Whether the text is a comma-separated list of valid sink names: at most 63 characters each, and 1024 in total.';
