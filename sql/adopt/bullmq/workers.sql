-- As Queue.getWorkers finds them: a worker names its listening session after its queue.
select 'worker of ' || a.application_name as name, null::float8 as seconds
  from pg_stat_activity a
 where a.datname = current_database() and split_part(a.application_name, ':w:', 1) in (select m.queue from {meta} m)
