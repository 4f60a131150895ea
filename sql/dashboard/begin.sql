-- Once a transaction, so that it holds behind a pooler too. Without scans and sorts, a statement reads the index whose order
-- it asks for, whatever the statistics say.
select set_config('statement_timeout', %(milliseconds)s, true),
       case when %(reads_only)s then set_config('transaction_read_only', 'on', true) end,
       set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
       set_config('enable_sort', 'off', true), set_config('max_parallel_workers_per_gather', '0', true),
       set_config('TimeZone', 'UTC', true), set_config('DateStyle', 'ISO', true)
