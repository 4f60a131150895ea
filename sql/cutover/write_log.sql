insert into relay.cutover_log (adoption, step, share, person, details)
select c.adoption, %(step)s, c.share, %(person)s, %(details)s from relay.cutovers c where c.adoption = %(adoption)s
returning id
