-- To be run on a standby.
select pid, usename, application_name, xact_start from pg_stat_activity
 where backend_xmin is not null order by age(backend_xmin) desc
