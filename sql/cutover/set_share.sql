update relay.cutovers c
   set changed_at = case when c.share = %(share)s then c.changed_at else clock_timestamp() end, share = %(share)s
 where c.adoption = %(adoption)s and c.finished_at is null
