-- Jobs that left their table, and neither reached the broker nor went back.
insert into findings
select case when u.id is not null and u.problem is null then 'waiting' else 'never_sent' end, m.id, u.message_id,
       coalesce(u.problem, 'deleted or discarded in the relay')
  from moved m
  left join undelivered u on u.id = m.id
 where m.id not in (select id from delivered) and m.id not in delivered_later and m.id not in taken_back
