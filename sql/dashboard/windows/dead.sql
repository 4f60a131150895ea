-- Dead messages, the highest id first. Index: dead_by_sink with a sink, else dead_pkey. The sink is a range: with an
-- equality, the planner could walk dead_pkey through all other sinks.
select d.*,
       (%(kind)s::text is null or d.kind like relay.like_of(%(kind)s))
       and (%(error)s::text is null or strpos(d.error, %(error)s) > 0)
       and (%(expired)s::boolean is null or d.expired = %(expired)s) as matches
  from ((select id, sink, kind, key, attempts, error, died_at, expired
           from relay.dead
          where %(sink)s::text is null and id < coalesce(%(after)s::text::bigint, 9223372036854775807)
          order by id desc
          limit %(window)s)
        union all
        (select id, sink, kind, key, attempts, error, died_at, expired
           from relay.dead
          where sink >= %(sink)s::text
            and (sink, id) < (%(sink)s::text, coalesce(%(after)s::text::bigint, 9223372036854775807))
          order by sink desc, id desc
          limit %(window)s)) d
