-- As a job that succeeded, and whose record is preserved: `perform` in app/models/good_job/job.rb.
update {jobs}
   set finished_at = now() at time zone %(time_zone)s, performed_at = now() at time zone %(time_zone)s,
       updated_at = now() at time zone %(time_zone)s, executions_count = coalesce(executions_count, 0) + 1, error = null,
       error_event = null, locked_by_id = null, locked_at = null
 where id = any (%(ids)s::text[]::uuid[])
