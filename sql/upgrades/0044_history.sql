-- Nothing that relays create may make `pg_restore --clean` fail.

-- The partitions of a running cut-over would need new keys, so relay.keep_ledger drops this one once that is over.
do $ledger$
begin
  if not exists (select from pg_inherits i where i.inhparent = 'relay.ledger'::regclass) then
    alter table relay.ledger drop constraint ledger_pkey;
  end if;
end
$ledger$;

create index concurrently if not exists history_by_time on relay.history_batches (sink, delivered_at);
create index concurrently if not exists history_job_ids on relay.history_batches
  using gin (relay.job_ids(message_ids)) with (gin_pending_list_limit = 256);
