insert into relay.audit (os_user, host, run, command, filter, changed, reason)
values (%(os_user)s, %(host)s, %(run)s, %(command)s, %(filter)s::text::jsonb, %(changed)s, %(reason)s)
