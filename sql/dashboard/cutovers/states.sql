select adoption, share, shadow, started_at, changed_at, finished_at, inserted_at from relay.cutovers order by adoption
