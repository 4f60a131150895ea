-- The newest reading, and its age by the clock of this server.
select extract(epoch from read_at)::float8, greatest(extract(epoch from clock_timestamp() - read_at), 0)::float8, worker,
       reading::text
  from relay.figures
 order by read_at desc
 limit 1
