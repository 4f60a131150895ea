-- Support for statements that must read a whole backlog. Run by relay/database/scans.py and pages.py.

-- name: begin
-- The planner settings for such a scan. A plain index scan would visit a heap page once for each of its rows, whereas sequential and bitmap
-- scans read each page once. An index-only scan is faster still, so it is allowed if vacuum has marked most pages as all-visible. Sorts are
-- enabled because parallel workers need them to combine counts. work_mem fits the largest page of a listing.
select set_config('enable_indexscan',
                  (%(is_index_only)s and relallvisible > 0.9 * pg_relation_size(oid) / current_setting('block_size')::bigint)::text, true),
       set_config('enable_seqscan', 'on', true), set_config('enable_bitmapscan', 'on', true), set_config('enable_sort', 'on', true),
       set_config('work_mem', '32MB', true)
  from pg_class
 where oid = 'relay.outbox'::regclass

-- name: pages
select pg_relation_size(%(table)s::regclass) / current_setting('block_size')::bigint
