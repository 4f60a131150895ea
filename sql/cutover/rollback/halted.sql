-- The version of a halted sink's row, which cannot change until this transaction ends. If it is still the same as before
-- claims were waited for, nobody has let the sink go on in between.
select s.xmin::text from relay.sinks s where s.name = %(sink)s and s.resharding for share
