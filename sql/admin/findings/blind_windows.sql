-- Windows that are open because the broker cannot be read.
select format('the window of sink "%s" limits nothing, because its broker gives no signal since %s UTC: %s',
              sink, to_char(failed_since at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'), failure)
  from relay.paces
 where state = 'blind' and answered_at > now() - interval '1 minute'
 order by sink
