-- What this relay did since it last said so, one row a sink. As in store.sql, the commit waits for no standby.
insert into relay.figures_tallies (worker, sink, delivered, failed, latencies)
select %(worker)s, t.*
  from set_config('synchronous_commit', 'local', true),
       jsonb_to_recordset(%(tallies)s::jsonb) as t (sink text, delivered bigint, failed bigint, latencies bigint[])
