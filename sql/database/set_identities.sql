-- No row: every table has its identity. Null: somebody else is giving one its identity now.
select relay.set_identities(back => %(back)s)
 where exists (select from relay.identities i where i.needs_full <> i.is_full and (i.needs_full or %(back)s))
