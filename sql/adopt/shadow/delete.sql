delete from relay.shadow_jobs s where s.adoption = %(adoption)s and s.id = any (%(copies)s::bigint[])
