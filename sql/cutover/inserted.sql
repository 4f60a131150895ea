select c.inserted_at from relay.cutovers c where c.adoption = %(adoption)s and c.inserted_at > c.changed_at
