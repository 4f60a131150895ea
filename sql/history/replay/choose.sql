-- The next batches of a replay, and of each the messages that it sends. No payload is read. What an earlier replay sent into
-- the same sink is left out, as the originals are there too; a message that was written later only carries such a header.
select b.batch, b.bytes,
       array(select m.id
               from (select unnest(b.ids) as id, unnest(b.kinds) as kind, unnest(b.keys) as key,
                            unnest(b.headers) -> 'relay.replay' as replay, unnest(b.created_ats) as created_at) m
              where (b.batch > %(batch)s or m.id > %(message)s)
                and (%(kind_like)s::text is null or m.kind like %(kind_like)s)
                and (%(key)s::text is null or m.key = %(key)s)
                and (m.replay is null
                     or not exists (select from relay.replays r
                                     where r.source = %(source)s and r.target = %(source)s
                                       and to_jsonb(r.id) = m.replay and r.started_at >= m.created_at))
              order by m.id)
  from (select * from relay.history_batches h
         where h.sink = %(source)s and h.batch >= %(batch)s and h.batch <= %(upto)s
           and h.delivered_at >= coalesce(%(since)s::timestamptz, '-infinity')
           and h.delivered_at < coalesce(%(until)s::timestamptz, 'infinity')
         order by h.batch
         limit %(batches)s) b
 order by b.batch
