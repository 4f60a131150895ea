-- Who else was seen at the native table since the share was last changed; whoever writes first.
select s.role, s.application, s.address, s.writes, s.first_seen, s.last_seen
  from relay.native_sessions s
  join relay.cutovers c using (adoption)
 where s.adoption = %(adoption)s and s.last_seen > c.changed_at
 order by s.writes desc, s.last_seen desc, s.role, s.application, s.address
