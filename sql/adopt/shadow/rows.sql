-- Stands for the native table in a library's own "sample".
(select r.*
   from (select s.job
           from relay.shadow_jobs s
          cross join lateral (select t.typrelid from pg_type t where t.oid = pg_typeof(null::{jobs})) native (id)
          where s.adoption = %(adoption)s and s.id = any (%(copies)s::bigint[])
            and s.source::oid = coalesce(pg_partition_root(native.id)::oid, native.id)
         offset 0) kept
  cross join lateral unnest(array[kept.job::{jobs}]) r)
