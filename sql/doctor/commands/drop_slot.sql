-- With its schema: a function of that name for text, which anybody may have made in public, would fit the literal better.
select pg_catalog.pg_drop_replication_slot({slot})
