-- Statements whose answer needs a whole backlog. Run by relay/database/scans.py.

-- name: begin
-- The planner's settings for a scan. An index leads to the same page once for each of its rows, in the order of their times or shards.
-- The two ways that remain read each page once, whatever the statistics say. Parallel workers need a sort to combine their counts.
-- The memory holds the largest page of a list.
select set_config('enable_indexscan', 'off', true), set_config('enable_seqscan', 'on', true),
       set_config('enable_bitmapscan', 'on', true), set_config('enable_sort', 'on', true), set_config('work_mem', '32MB', true)
