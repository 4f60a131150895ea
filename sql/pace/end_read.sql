-- Note what the broker said. Of the messages that had arrived before the read, all but its depth are consumed.
with load as (
  select greatest(extract(epoch from clock_timestamp())::float8 - %(oldest)s::float8, 0) as age
)
update relay.paces
   set consumed = %(arrived)s::bigint - %(depth)s::bigint, depth_limit = %(depth_limit)s, depth = %(depth)s::bigint,
       age = case when %(age_limit)s::float8 is not null then load.age end, memory = %(memory)s::float8,
       state = case when load.age > %(age_limit)s::float8 then 'too old'
                    when %(memory)s::float8 > %(memory_limit)s::float8 then 'no memory'
                    else 'read' end,
       answered_at = clock_timestamp(), failure = null, failed_since = null
  from load
 where sink = %(sink)s
