-- `relay replication`: prepares the schema so that a logical replica can subscribe to all its tables.

-- name: is_prepared
-- As relay.is_replicating(), which only the owner may call.
select exists (select from pg_index i where i.indexrelid = to_regclass('relay.outbox_replication') and i.indisreplident)

-- name: has_primary_key
select exists (select from pg_index i where i.indexrelid = to_regclass('relay.outbox_replication') and i.indisprimary)

-- name: is_logical
-- From PostgreSQL 19 on, a logical slot raises the level by itself, whatever wal_level says.
select coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) = 'logical'

-- name: partial_publications
-- With an index as the identity, a row filter or a list of columns would make PostgreSQL refuse every settle.
select p.publication from relay.publications() p
 where p.published = 'relay.outbox'::regclass and (p.is_filtered or p.columns is not null)

-- name: create_index
-- `created_at` comes first, so that the planner never chooses this index for the relay's statements. `sink` is needed for uniqueness,
-- because a message that is being rerouted briefly has the same id in two sinks.
create unique index concurrently outbox_replication on relay.outbox (created_at, id, sink)

-- name: prepare
alter table relay.outbox add constraint outbox_replication primary key using index outbox_replication;
alter table relay.outbox replica identity using index outbox_replication;
do $ledger$
begin
  if to_regclass('relay.ledger_default') is null then
    create table relay.ledger_default (like relay.ledger, primary key (adoption, at, id));
    alter table relay.ledger attach partition relay.ledger_default default;
  end if;
end
$ledger$

-- name: finish
-- If a publication remains, the outbox needs replica identity full as soon as its primary key is gone, so both change together.
alter table relay.outbox replica identity default;
alter table relay.outbox drop constraint if exists outbox_replication;
drop index if exists relay.outbox_replication;
select relay.set_identities(), relay.keep_ledger()
