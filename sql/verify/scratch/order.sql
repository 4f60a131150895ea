-- Messages that the broker has before the one of their key that was delivered last before them. The ledger does not tell
-- when a message first arrived if it came twice, or if its answer was lost.
insert into findings
select 'out_of_order', d.id, d.message_id, d.destination || ', found before message ' || earlier.id || ' of its key'
  from (select nth, place, lag(nth) over one_key as nth_before, lag(place) over one_key as place_before
          from compared
         where key_hash is not null and copies = 1 and answered
        window one_key as (partition by key_hash, destination, part order by nth)) c
 cross join delivered d on d.rowid = c.nth
 cross join delivered earlier on earlier.rowid = c.nth_before
 where c.place < c.place_before
