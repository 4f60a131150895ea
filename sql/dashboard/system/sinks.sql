select name, shards, paused_at, left(paused_reason, 300) as paused_reason, resharding from relay.sinks order by name
