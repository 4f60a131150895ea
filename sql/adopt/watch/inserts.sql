-- Who inserts and is gone at once is seen by no look at sessions, but the server counts inserts. If the count falls
-- (statistics were reset, a partition was dropped), what is left of it may be new inserts.
with counted as (
{counts}
)
update relay.cutovers c
   set inserts = counted.inserts,
       inserted_at = case when counted.inserts <> c.inserts and counted.inserts > 0 then clock_timestamp() else c.inserted_at end
  from counted
 where c.adoption = %(adoption)s and c.inserts is distinct from counted.inserts
