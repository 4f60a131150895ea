-- The records of operators' commands.

-- An operator may select messages by a secret or by personal data. Viewers read these records, and nobody may change the audit log later.
-- The trigger's arguments name the options to hide. A header is always hidden, and keeps its name: it is [name, value], or one text.
create or replace function relay.hide_filter_values() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_option text;
  v_hidden jsonb;
begin
  if jsonb_typeof(new.filter) <> 'object' then
    return new;
  end if;
  foreach v_option in array coalesce(tg_argv, '{}') loop
    v_hidden := case when jsonb_typeof(new.filter -> v_option) = 'array' then '["(hidden)"]' else '"(hidden)"' end;
    new.filter := jsonb_set(new.filter, array[v_option], v_hidden, create_if_missing => false);
  end loop;
  if jsonb_typeof(new.filter -> 'header') = 'array' then
    v_hidden := jsonb_build_array(new.filter -> 'header' -> 0, '(hidden)');
  else
    v_hidden := to_jsonb(concat(substring(new.filter ->> 'header' from '[^\s=:]+'), '=(hidden)'));
  end if;
  new.filter := jsonb_set(new.filter, '{header}', v_hidden, create_if_missing => false);
  return new;
end
$$;
comment on function relay.hide_filter_values is 'Replace the values in the column "filter" that may be message content.';
