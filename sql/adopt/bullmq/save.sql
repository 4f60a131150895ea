-- As sql/adopt/way_back/save.sql, for ids of the form QUEUE:SEQ:ID.
select given.id,
       (select {saved} from {jobs} j
         where j.queue = split_part(given.id, ':', 1) and j.id = regexp_replace(given.id, '^[^:]*:[^:]*:', '')) as job
  from unnest(%(ids)s::text[]) as given (id)
 where %(save)s
