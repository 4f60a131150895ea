-- A row, each column as the text of its type's output function: row_to_json would run casts that the owner of a type
-- defines. Under the empty name: this transaction, which finishes the job.
json_object(array['', {names}]::text[], array[pg_current_xact_id()::xid::text, {texts}]::text[])
