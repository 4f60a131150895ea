-- Some of what no running cut-over needs. Answers how many rows.
with moves as (
  delete from relay.moves
   where ctid = any (array(
           select old.ctid
             from relay.cutovers c
            cross join lateral (select m.ctid from relay.moves m
                                 where m.adoption = c.adoption and m.at < coalesce(c.finished_at, c.started_at)
                                 limit %(rows)s for update skip locked) old))
  returning 1
), copies as (
  delete from relay.shadow_jobs
   where ctid = any (array(
           select s.ctid from relay.shadow_jobs s
            where s.adoption <> all (array(select c.adoption from relay.cutovers c where c.shadow))
            limit %(rows)s for update skip locked))
  returning 1
)
select (select count(*) from moves) + (select count(*) from copies)
