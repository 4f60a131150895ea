-- For how many seconds nobody but relays has used the native table: as long as the share is unchanged, at most.
select extract(epoch from clock_timestamp() - greatest(c.changed_at, c.inserted_at,
         (select max(s.last_seen) from relay.native_sessions s where s.adoption = c.adoption)))::float8
  from relay.cutovers c
 where c.adoption = %(adoption)s
