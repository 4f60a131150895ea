select name, shards, max_attempts, hand_over, strict, awaits_consumers from relay.sinks
