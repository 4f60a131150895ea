-- One that is finished may begin again. No row: it runs already.
insert into relay.cutovers as c (adoption, share, ledger)
values (%(adoption)s, 0, coalesce((select other.ledger from relay.cutovers other limit 1), gen_random_uuid()))
on conflict (adoption) do update
   set share = 0, started_at = clock_timestamp(), changed_at = clock_timestamp(), finished_at = null,
       inserts = null, inserted_at = null
 where c.finished_at is not null
returning share
