-- The latest runs of commands. A run that changes many messages has a row for each of its transactions.
select min(a.at), a.role, a.os_user, a.host, a.command, a.filter::text, sum(a.changed), a.reason
  from relay.audit a
 group by a.run, a.role, a.os_user, a.host, a.command, a.filter, a.reason
having %(since)s::timestamptz is null or max(a.at) >= %(since)s::timestamptz
 order by min(a.id) desc
 limit %(runs)s
