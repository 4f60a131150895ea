-- What move_to_active writes when a job begins, and move_to_completed when it has returned nothing.
update {jobs} j
   set state = 'completed', delay_ms = 0, return_value = 'null', processed_by = 'outbox-relay',
       attempts_started = j.attempts_started + 1, attempts_made = j.attempts_made + 1,
       processed_at_ms = extract(epoch from now()) * 1000.0, finished_at_ms = extract(epoch from now()) * 1000.0
 where j.ctid = any (array(
         select (select j.ctid from {jobs} j
                  where j.queue = split_part(given.id, ':', 1) and j.id = regexp_replace(given.id, '^[^:]*:[^:]*:', ''))
           from pg_catalog.unnest(%(ids)s::text[]) as given (id)))
