-- As dead.sql, for a window of the index that has the chosen state.
select nth, matches,
       case when run_at is null then concat(shard, '|', id)
            when run_at < 'infinity' then concat(run_at, '|', place)
            else concat(relay.hash_of(key, null), '|', id) end as position,
       id, place::text, convert_to(kind, getdatabaseencoding()) as kind,
       convert_to(left(key, 200), getdatabaseencoding()) as key, state, attempts, left(last_error, 200) as error, created_at,
       nullif(run_at, 'infinity') as run_at
  from (select row_number() over () as nth, w.*,
               w.sink = %(sink)s and w.state = any(%(states)s::text[])
               and (%(kind)s::text is null or w.kind like relay.like_of(%(kind)s))
               and (%(key)s::text is null or w.key = %(key)s)
               and (%(error)s::text is null or strpos(w.last_error, %(error)s) > 0) as matches
          from ({window}) w) numbered
 where matches or nth = %(window)s
 limit %(rows)s
