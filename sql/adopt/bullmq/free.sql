-- Whether the mover may have job j, for the other statements of this folder. The end of a job of a flow, of a scheduler or
-- with a deduplication id lets other jobs begin, and only BullMQ's workers know when that is.
j.parent_id is null and j.scheduler_id is null and j.dedup_id is null and j.deferred_failure is null
and not exists (select from {dependencies} d where d.parent_queue = j.queue and d.parent_id = j.id)
and (%(kinds)s::text[] is null or j.name like any (%(kinds)s::text[]))
