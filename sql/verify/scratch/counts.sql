select problem, count(*) from findings group by problem
 union all select 'moved', count(*) from moved
 union all select 'taken_back', count(*) from taken_back where id in (select id from moved)
 union all select 'delivered', count(*) from delivered
