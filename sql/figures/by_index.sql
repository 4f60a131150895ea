-- A count stops at its bound only if it reads an index in order. Through a pooler the session does not have these settings.
select set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), set_config('enable_sort', 'off', true)
