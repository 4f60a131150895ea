-- Replays that have not moved for a quarter of an hour.
select format('replay %s has not moved since %s UTC, and keeps all history of sink "%s" from being dropped. Continue it: %s; '
              'or end it by that command with --abandon',
              r.id, to_char(r.changed_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'), r.source, r.command)
  from relay.replays r
 where r.finished_at is null and r.changed_at < now() - interval '15 minutes'
 order by r.id
