-- Services share a database.

alter table relay.schedules add column service text;
alter table relay.sinks add column service text;
alter table relay.configurations add column service text;
comment on column relay.schedules.service is 'The service that owns the schedule. Null for the files that name no service.';
comment on column relay.sinks.service is 'The service that owns the sink and its routes. Null for the files that name no service.';
comment on column relay.configurations.service is 'The service that was applied. Null for the files that name no service.';

create table relay.adoption_owners (
  name    text primary key,
  service text not null
);
comment on table relay.adoption_owners is 'The adoptions of named services. All others belong to the files that name no service.';
