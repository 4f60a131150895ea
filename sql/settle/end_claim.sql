-- First of every settle: no row means that somebody else owns these messages, and nothing may be written. The transaction
-- is told, so that it can be asked later whether it was committed, should nobody hear of that. The database says
-- whether the sink has a history: a relay with an older configuration must leave no gap in it.
delete from relay.claims c where c.token = %(token)s
returning pg_current_xact_id()::text, (select s.history is not null from relay.sinks s where s.name = c.sink)
