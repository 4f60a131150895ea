(select h.ends from relay.head_starts h where h.adoption = %(adoption)s)::timestamptz[]
