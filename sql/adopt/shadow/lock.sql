-- The oldest rows that wait for their copies: as many as fit a batch, but always one. One relay at a time, for their order.
select s.id
  from (select f.id, sum(f.size) over (order by f.id) - f.size as before
          from (select j.id, octet_length(j.job) as size
                  from relay.shadow_jobs j
                 where j.adoption = %(adoption)s
                   and (select pg_try_advisory_xact_lock(hashtext('relay cutover of ' || %(adoption)s), 1))
                 order by j.id
                 limit %(limit)s
                   for update skip locked) f) s
 where s.before < %(bytes)s
 order by s.id
