-- One that is finished may begin again. No row: it runs already.
insert into relay.cutovers as c (adoption, share)
values (%(adoption)s, 0)
on conflict (adoption) do update
   set share = 0, started_at = clock_timestamp(), changed_at = clock_timestamp(), finished_at = null,
       inserts = null, inserted_at = null
 where c.finished_at is not null
returning share
