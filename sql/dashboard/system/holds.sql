-- Holds in force. Index: holds_pkey.
select id, sink, left(kind, 200) as kind, left(key, 200) as key, left(header, 200) as header, left(reason, 300) as reason,
       role, since, nullif(until, 'infinity') as until
  from relay.holds
 where until > now()
 order by id
 limit %(rows)s
