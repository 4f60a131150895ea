-- (Types and names as in insert_messages.sql.)
select relay.reschedule(
         %(dedupe_key)s::pg_catalog.text,
         coalesce(%(run_at)s::pg_catalog.text::pg_catalog.timestamptz,
                  pg_catalog.clock_timestamp()
                    operator(pg_catalog.+) pg_catalog.make_interval(secs => %(delay)s::pg_catalog.float8)),
         %(sink)s::pg_catalog.text)
