-- As is_due.sql, for a column without a time zone.
({column} <= case when %(scheduled)s then 'infinity'::timestamp
                  else (now() + %(head_start)s * interval '1 s') at time zone %(time_zone)s end
 and (%(scheduled)s or {column} <= now() at time zone %(time_zone)s or {column} at time zone %(time_zone)s = any ({ends})))
