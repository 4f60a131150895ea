select f.problem, f.id, cast(f.message_id as text), coalesce(m.native_id, u.native_id), f.detail
  from findings f
  left join moved m on m.id = f.id
  left join undelivered u on u.id = f.id
 where f.problem = :problem
 order by f.id
 limit :limit
