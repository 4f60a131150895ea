-- What is known of each sink without counting its messages.
select s.name,
       case when s.resharding then 'its messages are being moved: relay reshard' else s.paused_reason end,
       extract(epoch from clock_timestamp() - s.paused_at)::float8,
       (select min(r.circuits ->> s.name) from relay.live_relays r),
       (select count(*) from relay.serving v where v.sink = s.name and v.waits is null),
       (select coalesce(sum(cardinality(c.ids)), 0)::bigint from relay.claims c where c.sink = s.name),
       extract(epoch from clock_timestamp())::float8
  from relay.sinks s
 order by s.name
