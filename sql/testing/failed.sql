update relay.outbox set attempts = attempts + 1, last_error = 'failed on demand' where id = %(id)s::bigint
