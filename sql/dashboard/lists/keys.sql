-- As dead.sql. The messages behind a key are counted in outbox_waiting, up to a limit.
select nth, matches, concat(sink, '|', key_hash, '|', encode(key_digest, 'hex')) as position,
       encode(key_digest, 'hex') as digest, sink, convert_to(left(key, 200), getdatabaseencoding()) as key, retry_at,
       left(reason, 200) as reason, since,
       (select count(*)
          from (select from relay.outbox o
                 where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.run_at = 'infinity'
                 limit %(most_waiting)s) behind) as waiting
  from (select row_number() over () as nth, w.*, %(everything)s or w.retry_at is null as matches from ({window}) w) k
 where matches or nth = %(window)s
 limit %(rows)s
