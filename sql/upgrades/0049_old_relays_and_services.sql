-- Each adoption's table is recorded with its owner.

alter table relay.adoption_owners add column source_table text;
comment on column relay.adoption_owners.source_table is 'The schema and the table that it reads. Null if the file has dropped the adoption.';
