-- Stands for the native table in a library's own "sample".
(select r.*
   from relay.shadow_jobs s
  cross join lateral json_populate_record(null::{jobs}, s.job) r
  where s.adoption = %(adoption)s and s.id = any (%(copies)s::bigint[]))
