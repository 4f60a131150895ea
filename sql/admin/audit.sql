-- The audit log: `relay audit`, and the record that each change writes.

-- name: record
insert into relay.audit (os_user, host, run, command, filter, changed, reason)
values (%(os_user)s, %(host)s, %(run)s, %(command)s, %(filter)s::text::jsonb, %(changed)s, %(reason)s)

-- name: runs
-- The latest runs of commands. A run that changes many messages has a row for each of its transactions.
select min(a.at), a.role, a.os_user, a.host, a.command, a.filter::text, sum(a.changed), a.reason
  from relay.audit a
 group by a.run, a.role, a.os_user, a.host, a.command, a.filter, a.reason
having %(since)s::timestamptz is null or max(a.at) >= %(since)s::timestamptz
 order by min(a.id) desc
 limit %(runs)s
