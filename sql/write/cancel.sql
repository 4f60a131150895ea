-- (Types and names as in insert_messages.sql.)
select relay.cancel(%(dedupe_key)s::pg_catalog.text, %(sink)s::pg_catalog.text)
