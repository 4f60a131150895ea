-- The style of each custom table's message ids.

create table relay.message_id_styles (
  source_table text primary key,
  hashes_row   boolean not null,
  moves_in_sql boolean not null
);
comment on table relay.message_id_styles is 'How each custom table last got its message ids. Unlike relay.source_tables, this outlasts relay adopt forget.';
comment on column relay.message_id_styles.source_table is 'The schema and the table.';
comment on column relay.message_id_styles.hashes_row is 'Whether message_id is the hash of the whole row that relay init writes.';
comment on column relay.message_id_styles.moves_in_sql is 'Whether message_id selects the SQL path.';
