select name, shards, max_attempts, hand_over, strict, awaits_consumers, extract(epoch from history)::float8 from relay.sinks
