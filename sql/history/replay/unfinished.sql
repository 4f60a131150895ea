select r.id, r.source, r.target, r.command, r.kind_like, r.key, to_json(r.since) #>> '{}', to_json(r.until) #>> '{}',
       r.last_batch, r.batch, r.message, r.messages
  from relay.replays r
 where r.target = %(target)s and r.finished_at is null
