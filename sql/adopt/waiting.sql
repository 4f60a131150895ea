-- How many messages of an adoption wait, up to a number: ready or claimed, for an unavailable destination or an earlier
-- message of their key, or for another attempt. (Those that wait for a time of their own do not count.) So many messages of
-- all are looked at; where others fill that, nothing more should come. Null: this sink is not applied. And its cut-over.
with given as materialized (
  select array(select s.name from relay.sinks s where %(sink)s::text is null or s.name = %(sink)s) as sinks
), looked as (
  select count(*) as messages, count(*) filter (where o.headers ->> 'adopted_from' = %(adoption)s) as adopted
    from (select w.headers from relay.outbox w
           where w.sink = any ((select sinks from given)::text[]) and w.run_at is null limit %(most)s * 10) o
  union all
  select count(*), count(*) filter (where o.headers ->> 'adopted_from' = %(adoption)s)
    from (select w.headers from relay.outbox w
           where w.sink = any ((select sinks from given)::text[]) and w.run_at = 'infinity' limit %(most)s * 10) o
  union all
  select 0, count(*) filter (where o.last_error is not null and o.headers ->> 'adopted_from' = %(adoption)s)
    from (select w.headers, w.last_error from relay.outbox w
           where w.run_at < 'infinity' order by w.run_at limit %(most)s * 10) o
)
select case when cardinality(given.sinks) > 0
            then greatest(sum(looked.adopted), max(case when looked.messages >= %(most)s * 10 then %(most)s end))::bigint
       end as waiting,
       (select case when s.resharding then 'halted' else s.paused_reason end
          from relay.sinks s where s.name = %(sink)s) as paused,
       (select c.share from relay.cutovers c where c.adoption = %(adoption)s) as share,
       exists (select from relay.cutovers c where c.adoption = %(adoption)s and c.finished_at is null) as may_return,
       exists (select from relay.cutovers c where c.adoption = %(adoption)s and c.shadow) as shadow
  from looked cross join given
 group by given.sinks
