-- Scheduled native jobs that become due within so many seconds.
select count(*) from (
{sample}
) j where j.run_at > now() and j.run_at <= now() + make_interval(secs => %(horizon)s)
