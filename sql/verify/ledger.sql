-- A page of the ledger, in the order of delivery. Pages, as one long snapshot would hold vacuum back.
select l.at, l.id, convert_to(l.message_id::text, 'UTF8'), l.key_hash, l.digest, l.destination, l.position, l.created_at,
       l.sink = %(sink)s
  from relay.ledger l
 where l.adoption = %(adoption)s and (l.at, l.id) > (%(at)s, %(after)s::bigint) and l.at between %(at)s and %(until)s
 order by l.at, l.id
 limit 20000
