-- Source tables are remembered.

create table relay.source_tables (
  name         text not null,
  adoption     text not null default '',
  relid        oid,
  sink         text,
  is_permanent boolean not null default true,
  primary key (name, adoption)
);
comment on table relay.source_tables is 'Tables that have fed the relay. Each is watched until relay adopt forget.';
comment on column relay.source_tables.name is 'The schema and the table. For a trigger, both are quoted where SQL needs it.';
comment on column relay.source_tables.adoption is 'Empty if the table feeds the relay by the trigger relay.accept_debezium.';
comment on column relay.source_tables.relid is 'For a trigger: the table that last had this name, which may have been renamed.';
comment on column relay.source_tables.is_permanent is 'False for a queue of jobs, which may be removed after its cut-over.';

create unique index concurrently if not exists outbox_cdc_key on relay.outbox (id) where false;
