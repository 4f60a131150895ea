update relay.cutovers set shadow = %(shadow)s where adoption = %(adoption)s
