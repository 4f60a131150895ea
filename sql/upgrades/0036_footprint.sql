-- The outbox fills its pages, unless an operator has chosen a fillfactor.

do $$
begin
  if exists (select from pg_class c where c.oid = 'relay.outbox'::regclass and 'fillfactor=45' = any(c.reloptions)) then
    alter table relay.outbox reset (fillfactor);
  end if;
end
$$;
