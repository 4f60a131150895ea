-- Open claims are found without reading ended ones.

alter table relay.claims add column created_xid bigint not null default pg_current_xact_id()::text::bigint;
comment on column relay.claims.created_xid is 'The id of the transaction that inserted the claim.';

create index claims_by_xid on relay.claims (created_xid, sink collate "C");
