-- Periodic samples of a cut-over's job and message counts, in relay.cutover_samples.

-- name: is_due
-- Returns a row if the cut-over is running, and no relay has taken a sample in the last `seconds`.
select true from relay.cutovers c
 where c.adoption = %(adoption)s and c.finished_at is null
   and not exists (select from relay.cutover_samples s
                    where s.adoption = c.adoption and s.at > now() - make_interval(secs => %(seconds)s))

-- name: add
-- Each moved job causes `reinserts` inserts into the native table. Those are not new jobs, so they are subtracted.
with last_sample as (
  select s.at, s.moved from relay.cutover_samples s where s.adoption = %(adoption)s order by s.at desc limit 1
), pruned as (
  delete from relay.cutover_samples s where s.adoption = %(adoption)s and s.at < now() - interval '24 hours'
)
insert into relay.cutover_samples (adoption, at, share, written, moved, native_waiting, native_due, relay_due)
select c.adoption, now(), c.share, coalesce(%(inserts)s::bigint, 0) - %(reinserts)s * total.moved, total.moved, %(waiting)s, %(due)s,
       (select count(*) from relay.outbox o
         where o.sink = %(sink)s and o.headers ->> 'adopted_from' = c.adoption
           and (o.run_at is null or o.run_at = 'infinity' or o.last_error is not null))
  from relay.cutovers c
 cross join (select coalesce((select moved from last_sample), 0) + coalesce(sum(cardinality(m.native_ids)), 0)
               from relay.moves m
              where m.adoption = %(adoption)s and m.at > (select at from last_sample) and m.at <= now()) total (moved)
 where c.adoption = %(adoption)s
    on conflict do nothing

-- name: read
-- Returns evenly spaced samples of the last day, oldest first. The newest sample is always included, and `most` limits their
-- number.
select date_part('epoch', s.at), s.share, s.written, s.moved, s.native_waiting, s.native_due, s.relay_due
  from (select s.*, row_number() over (order by s.at desc) - 1 as newer_samples, count(*) over () as samples
          from relay.cutover_samples s
         where s.adoption = %(adoption)s and s.at > now() - interval '24 hours') s
 where s.newer_samples %% (s.samples / %(most)s + 1) = 0
 order by s.at
