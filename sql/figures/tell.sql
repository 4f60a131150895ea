-- What this relay did since it last said so, one row a sink.
insert into relay.figures_tallies (worker, sink, delivered, failed, latencies)
select %(worker)s, t.* from jsonb_to_recordset(%(tallies)s::jsonb) as t (sink text, delivered bigint, failed bigint, latencies bigint[])
