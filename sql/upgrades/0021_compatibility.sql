-- All databases get the column claim_token.

-- A database that was created with schema 2 has kept it.
do $$
begin
  if not exists (select from pg_attribute where attrelid = 'relay.outbox'::regclass and attname = 'claim_token') then
    alter table relay.outbox add column claim_token uuid;
  end if;
end
$$;
