-- Inside a settle, before delivered messages are deleted: those of running cut-overs enter the ledger.
insert into relay.ledger (at, id, created_at, key_hash, digest, message_id, adoption, sink, kind, destination, position)
select statement_timestamp(), r.id, o.created_at, relay.hash_of(o.key, null), r.digest, o.message_id, o.adoption, %(sink)s,
       o.kind, r.destination, r.position
  from unnest(%(ids)s::bigint[], %(shards)s::smallint[], %(digests)s::bigint[], %(destinations)s::text[],
              %(positions)s::text[]) as r (id, shard, digest, destination, position)
 cross join lateral (
       select f.created_at, f.key, f.message_id, f.kind, f.headers ->> 'adopted_from' as adoption
         from relay.outbox f
        where f.sink = %(sink)s and f.shard = r.shard and f.run_at is null and f.id = r.id
        limit 1) o
 where o.adoption = any (array(select c.adoption from relay.cutovers c where c.finished_at is null))
