-- Copies that still wait would take the room of real jobs, and make their keys wait.
with waiting as (
  delete from relay.outbox o
   where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s and o.headers ? 'relay.shadow'
     and o.native is null
  returning o.id
), dead as (
  delete from relay.dead d
   where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s and d.headers ? 'relay.shadow'
  returning d.id
)
insert into relay.moves (adoption, ids)
select %(adoption)s, array_agg(gone.id) from (table waiting union all table dead) gone having count(*) > 0
returning cardinality(ids)
