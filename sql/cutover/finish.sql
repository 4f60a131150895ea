update relay.cutovers c set finished_at = clock_timestamp() where c.adoption = %(adoption)s and c.finished_at is null
