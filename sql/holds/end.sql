-- From the commit on, no claim meets these holds. Their rows stay until their messages are released.
update relay.holds set until = now() where until > now() and (%(ids)s::bigint[] is null or id = any(%(ids)s))
returning id
