-- The same messages as in dead_page.
select count(*)
  from relay.dead d
 where (%(ids)s::bigint[] is null or d.id = any(%(ids)s))
   and (%(sink)s::text is null or d.sink = %(sink)s)
   and (%(kind)s::text is null or d.kind like relay.like_of(%(kind)s))
   and (%(error)s::text is null or strpos(d.error, %(error)s) > 0)
   and (%(expired)s::boolean is null or d.expired = %(expired)s)
   and (%(since)s::timestamptz is null or d.died_at >= %(since)s::timestamptz)
   and (%(until)s::timestamptz is null or d.died_at < %(until)s::timestamptz)
