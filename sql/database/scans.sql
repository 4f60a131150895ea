-- Statements whose answer needs a whole backlog. Run by relay/database/scans.py.

-- name: begin
-- The planner's settings for a scan. An index leads to the same page once for each of its rows, in the order of their times or shards.
-- The two ways that remain read each page once, whatever the statistics say. An index alone is quicker still, but only where vacuum
-- has marked the pages as visible. Parallel workers need a sort to combine their counts. The memory holds the largest page of a list.
select set_config('enable_indexscan',
                  (%(is_index_only)s and relallvisible > 0.9 * pg_relation_size(oid) / current_setting('block_size')::bigint)::text, true),
       set_config('enable_seqscan', 'on', true), set_config('enable_bitmapscan', 'on', true), set_config('enable_sort', 'on', true),
       set_config('work_mem', '32MB', true)
  from pg_class
 where oid = 'relay.outbox'::regclass
