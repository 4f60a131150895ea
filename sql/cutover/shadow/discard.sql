-- Copies that still wait would take the room of real jobs, and make their keys wait.
with waiting as (
  delete from relay.outbox o
   where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s and o.headers ? 'relay.shadow'
     and o.native is null
  returning o.id
), dead as (
  delete from relay.dead d
   where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s and d.headers ? 'relay.shadow'
  returning d.id, d.key
), unblocked as (
  update relay.stuck_keys k
     set retry_at = now()
    from dead
   where k.sink = %(sink)s and k.key_hash = relay.hash_of(dead.key, null) and k.key = dead.key and k.retry_at is null
     and k.upto = dead.id - 1
)
insert into relay.moves (adoption, ids)
select %(adoption)s, array_agg(gone.id) from (table waiting union all select id from dead) gone having count(*) > 0
returning cardinality(ids)
