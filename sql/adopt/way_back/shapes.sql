-- Messages by the columns that their table had when they were moved. A column that was added since gets its default.
select array(select json_object_keys(o.native)), array_agg(o.ctid::text)
  from relay.outbox o
 where o.ctid = any (%(places)s::tid[]) and o.native is not null
 group by 1
 order by min(o.id)
