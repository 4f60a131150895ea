-- The newest first.
select l.at, l.step, l.share, l.role, l.person, l.details
  from relay.cutover_log l
 where l.adoption = %(adoption)s
 order by l.id desc
 limit %(steps)s
