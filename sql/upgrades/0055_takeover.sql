-- A new bridge waits for its table's former reader. The function relay.as_json is new too.

alter table relay.source_tables add column is_taken boolean not null default true;
comment on column relay.source_tables.is_taken is 'False while a new bridge has not taken the table over from its former reader.';
