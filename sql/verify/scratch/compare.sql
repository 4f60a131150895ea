create index stored_by_id on stored (message_id, destination, digest, part);
create table compared as
select d.rowid as nth, d.key_hash, d.destination, d.position is not null as answered, count(s.rowid) as copies,
       max(s.digest <> d.digest) as altered, min(s.rowid) as place, min(s.part) as part
  from delivered d
  left join stored s on s.message_id = d.message_id and s.destination = d.destination
 group by d.rowid;

insert into findings
select p.column1, d.id, d.message_id,
       coalesce(d.destination, '') || coalesce(', acknowledged at ' || d.position, '')
         || coalesce(', found at ' || (select group_concat(position, ' and ')
                                         from (select s.position from stored s
                                                where s.message_id = d.message_id and s.destination = d.destination
                                                limit 5)), '')
  from compared c
 cross join (values ('missing'), ('duplicated'), ('altered')) p
 cross join delivered d on d.rowid = c.nth
 where (c.copies <> 1 or c.altered)
   and case p.column1 when 'missing' then c.copies = 0 when 'duplicated' then c.copies > 1 else c.altered end;
