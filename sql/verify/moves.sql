-- A page of batches that were moved, or else taken back.
select m.at, m.nth, m.ids, m.native_ids
  from relay.moves m
 where m.adoption = %(adoption)s and (m.at, m.nth) > (%(at)s, %(after)s::bigint) and m.at <= %(until)s
   and (m.native_ids is null) = %(back)s
 order by m.at, m.nth
 limit 200
