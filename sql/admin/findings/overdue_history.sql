-- Days of a history that relays should have dropped an hour ago: their payloads are kept for longer than the sink says.
select format('sink "%s", days of its history that are overdue and not dropped: %s, the first is relay.%s; end the query, view or '
              'replay that uses it, or start a relay', s.name, count(*), min(c.relname))
  from pg_inherits i
  join pg_class c on c.oid = i.inhrelid
  join relay.sinks s on right(c.relname, 8) = left(md5(s.name), 8)
 where i.inhparent = 'relay.history_batches'::regclass
   and substring(c.relname from '^history_([0-9]{8})_')
       <= to_char((now() - s.history - interval '25 hours') at time zone 'UTC', 'YYYYMMDD')
 group by s.name
 order by s.name
