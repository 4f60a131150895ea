-- Jobs that left their table, and neither reached the broker nor went back. One that the relay still has counts however
-- long ago it was moved.
insert into findings
select case when u.id is not null and u.problem is null then 'waiting' else 'never_sent' end, m.id, u.message_id,
       coalesce(u.problem, 'deleted or discarded in the relay')
  from (select id from moved union select id from undelivered where problem is not null) m
  left join undelivered u on u.id = m.id
 where m.id not in (select id from delivered) and m.id not in delivered_otherwise and m.id not in taken_back
