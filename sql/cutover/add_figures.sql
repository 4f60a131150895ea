update relay.cutover_log set details = details || %(details)s where id = %(id)s
