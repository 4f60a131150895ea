-- Sends fail too, so the reads failed because of an outage. When the broker is back, it is read before it gets anything.
update relay.paces set state = 'unread', failed_since = null where sink = %(sink)s and state = 'blind'
