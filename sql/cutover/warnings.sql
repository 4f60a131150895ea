-- Why jobs do not arrive.
select 'no relay runs this adoption' where not exists (select from relay.live_relays r where r.adoptions ? %(adoption)s)
 union all
select distinct 'no jobs move: ' || (r.adoptions -> %(adoption)s ->> 'waits')
  from relay.live_relays r where r.adoptions -> %(adoption)s ->> 'waits' is not null
 union all
select distinct 'the sink is unavailable: ' || (r.circuits ->> %(sink)s) from relay.live_relays r where r.circuits ? %(sink)s
 union all
(select d.destination || ' is unavailable: ' || d.reason
   from relay.destinations d where d.sink = %(sink)s and d.failures > 0 and d.retry_at is not null limit 5)
 union all
select case when s.resharding then 'the sink is halted by a rollback or a reshard; if that was killed, run it again'
            else 'the sink is paused: ' || s.paused_reason end
  from relay.sinks s where s.name = %(sink)s and (s.resharding or s.paused_at is not null)
