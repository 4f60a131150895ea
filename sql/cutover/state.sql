select c.share, c.shadow, c.started_at, c.changed_at, c.finished_at from relay.cutovers c where c.adoption = %(adoption)s
