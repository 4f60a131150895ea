-- What a native worker does: it takes the next jobs that nobody holds, and deletes them once they ran.
delete from public.letters l
 where l.id = any (array(select n.id from public.letters n order by n.id limit 5 for update skip locked))
returning l.number
