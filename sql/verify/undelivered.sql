-- What the relay still has of an adoption, in one snapshot; and what is wrong with each, unless it simply waits.
select o.id, o.message_id::text, left(o.headers ->> 'native_id', 200),
       case when o.run_at > now() and o.run_at < 'infinity' and o.last_error is null then null
            when case when o.last_error is null then coalesce(nullif(o.run_at, 'infinity'), o.due_at, o.created_at)
                      else o.created_at end < now() - make_interval(secs => %(max_age)s)
            then concat_ws(': ', 'still waits', o.last_error) end
  from relay.outbox o
 where o.sink = %(sink)s and o.created_at <= %(until)s and o.headers ->> 'adopted_from' = %(adoption)s
 union all
select d.id, d.message_id::text, left(d.headers ->> 'native_id', 200), 'dead: ' || d.error
  from relay.dead d
 where d.sink = %(sink)s and d.created_at <= %(until)s and d.headers ->> 'adopted_from' = %(adoption)s
