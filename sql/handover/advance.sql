-- Buckets stop waiting once the old sink has sent their messages and, where it says so, its consumers have passed them. Both
-- lists only shrink, so relays need not agree on who does this. unsent: null = as it is.
with next as (
  select h.id, left_over.unsent,
         array(select b from unnest(h.buckets) b
                where b = any (left_over.unsent) or s.awaits_consumers and b <> all (%(consumed)s::smallint[])) as buckets
    from relay.handovers h
    left join relay.sinks s on s.name = h.old_sink
   cross join lateral (select array(select b from unnest(h.unsent) b
                                     where b = any (coalesce(%(unsent)s::smallint[], h.unsent))) as unsent) left_over
   where h.id = %(id)s
)
update relay.handovers h
   set unsent = array(select b from unnest(h.unsent) b where b = any (next.unsent)),
       buckets = array(select b from unnest(h.buckets) b where b = any (next.buckets)),
       changed_at = clock_timestamp()
  from next
 where h.id = next.id and not (h.unsent <@ next.unsent and h.buckets <@ next.buckets)
