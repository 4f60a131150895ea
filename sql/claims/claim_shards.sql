-- Note a claim of locked shards, and exactly which messages it is about: these are freed should it run out. Answers
-- whether a hand-over may hold some back: this snapshot is younger than the messages, and these are younger than their routes.
insert into relay.claims (token, sink, shards, counts, worker, claimed_at, locked_until, ids)
values (%(token)s, %(sink)s, %(shards)s::smallint[], %(counts)s::integer[], %(worker)s, statement_timestamp(),
        statement_timestamp() + make_interval(secs => %(lease)s), %(ids)s)
returning exists (select from relay.handovers h where h.new_sink = %(sink)s)
