-- Whether the sink is halted, and how many moved jobs are dead.
select exists (select from relay.sinks s where s.name = %(sink)s and s.resharding),
       (select count(*) from relay.dead d where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s)
