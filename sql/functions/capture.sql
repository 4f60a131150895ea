-- The trigger that captures the rows of an application's own outbox table.

-- Parses Debezium's column tracingspancontext, which has the format of java.util.Properties: a comment, followed by one name=value pair per
-- line. The characters "=", ":", "#" and "!" are escaped with a backslash.
create or replace function relay.read_properties(properties text) returns jsonb
language sql immutable parallel safe set search_path = pg_catalog, pg_temp
return (
  select coalesce(jsonb_object_agg(p.found[1], regexp_replace(p.found[2], '\\(.)', '\1', 'g')), '{}')
    from regexp_matches(properties, '^[ \t]*([^\s#!=:\\]+)[ \t]*[=:][ \t]*([^\r\n]*)', 'gn') p (found)
);

-- Each argument is 'NAME=COLUMN', where NAME is a field of the message, Debezium's default name of the column, or the connector's
-- option for it. 'header=COLUMN' may be repeated. sql/admin/source_tables.sql reads the arguments by the same rules. The function runs as
-- the writer, who may have individual grants, so any new function that it calls must be granted to PUBLIC.
create or replace function relay.capture() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_options constant jsonb := '{"table.field.event.id": "id", "table.field.event.key": "aggregateid",
    "table.field.event.type": "type", "table.field.event.payload": "payload", "route.by.field": "aggregatetype",
    "tracing.span.context.field": "tracingspancontext", "kind": "type", "key": "aggregateid"}';
  v_present constant text[] := array(
    select a.attname::text from pg_attribute a where a.attrelid = tg_relid and a.attnum > 0 and not a.attisdropped);
  v_names jsonb := '{"id": "id", "aggregateid": "aggregateid", "type": "type", "payload": "payload",
    "aggregatetype": "aggregatetype", "tracingspancontext": "tracingspancontext", "headers": ""}';
  v_required text[] := '{id,aggregateid,payload}';
  v_header_columns text[];
  v_maps_columns boolean := false;
  v_argument text;
  v_name text;
  v_type regtype;
  v_text text;
  v_rest record := new;
  v_columns jsonb;
  v_headers jsonb;
  v_payload json;
  v_body bytea;
  v_message_id uuid;
begin
  if tg_level <> 'ROW' then
    raise exception using errcode = 'trigger_protocol_violated',
      message = format('trigger %I on %s: expected "for each row"', tg_name, tg_relid::regclass);
  end if;
  foreach v_argument in array coalesce(tg_argv, '{}') loop
    v_name := regexp_replace(btrim(split_part(v_argument, '=', 1)), '^transforms\.[^.]+\.', '');
    v_name := coalesce(v_options ->> v_name, v_name);
    if strpos(v_argument, '=') = 0 or not (v_names ? v_name or v_name = 'header') then
      raise exception using errcode = 'invalid_parameter_value',
        message = format('trigger %I on %s: expected arguments like ''key=COLUMN'', got %L',
                         tg_name, tg_relid::regclass, v_argument),
        hint = 'The names are id, kind (or type), key (or aggregateid), payload, header, headers, aggregatetype and tracingspancontext.';
    end if;
    v_text := substr(v_argument, strpos(v_argument, '=') + 1);
    if v_name = 'header' then
      -- The column is not required, so that dropping it does not stop the application's inserts. The status reports it.
      v_header_columns := v_header_columns || case when v_text = any(v_present) then v_text else btrim(v_text) end;
      continue;
    end if;
    v_maps_columns := true;
    v_text := btrim(v_text);
    v_names := v_names || jsonb_build_object(v_name, v_text);
    -- 'NAME=' declares that the table has no such column.
    v_required := case when v_text = '' and v_name <> 'payload' then array_remove(v_required, v_name) else v_required || v_name end;
  end loop;
  if not array[v_names ->> 'type', v_names ->> 'aggregatetype'] && v_present then
    v_required := v_required || 'type'::text;
  end if;
  foreach v_name in array v_required loop
    continue when v_names ->> v_name = any(v_present);
    continue when v_name = 'aggregateid' and not v_maps_columns
              and hashtextextended(coalesce(pg_partition_root(tg_relid), tg_relid::regclass)::text, 0) = any(relay.keyless_tables());
    raise exception using errcode = 'undefined_column',
      message = format('trigger %I on %s: expected a column "%s", got %s',
                       tg_name, tg_relid::regclass, v_names ->> v_name, array_to_string(v_present, ', ')),
      hint = format('Name the column in the trigger: execute function relay.capture(''%s=COLUMN'').',
                    case v_name when 'aggregateid' then 'key' when 'type' then 'kind' else v_name end);
  end loop;

  -- A trigger from before schema 52 may still wait for its arguments: see upgrades/0052_safe_defaults.sql.
  if v_header_columns is null and relay.unnamed_headers() <> '[]' then
    select h.columns into v_header_columns
      from jsonb_to_recordset(relay.unnamed_headers()) h (trigger text, relid oid, relation text, columns text[])
      join (select tg_relid::regclass union select pg_partition_ancestors(tg_relid)) t (relid)
        on h.relid = t.relid or h.relation = t.relid::text
     where h.trigger = tg_name
     order by h.relation = t.relid::text desc;
  end if;

  -- The other columns are converted without the payload, which may be large, or a text that jsonb does not take.
  if v_names ->> 'payload' = 'payload' then
    v_type := pg_typeof(new.payload);
    v_text := new.payload::text;
    v_rest.payload := null;
  else
    execute format('select pg_typeof(($1).%1$I), ($1).%1$I::text', v_names ->> 'payload') into v_type, v_text using new;
    v_rest := jsonb_populate_record(new, jsonb_build_object(v_names ->> 'payload', null));
  end if;
  v_columns := to_jsonb(v_rest);
  if v_text is null then
    v_body := '';
  elsif v_type = 'bytea'::regtype then
    v_body := v_text::bytea;
  elsif v_type in ('json'::regtype, 'jsonb'::regtype) then
    v_payload := v_text;
  else
    begin
      v_payload := v_text;
    exception
      when invalid_text_representation then
        v_body := convert_to(v_text, 'UTF8');
    end;
  end if;

  v_headers := coalesce((select jsonb_object_agg(c.name, v_columns -> c.name) from unnest(v_header_columns) c (name)), '{}')
               || jsonb_build_object('aggregatetype', v_columns -> (v_names ->> 'aggregatetype'),
                                     'tracingspancontext', v_columns -> (v_names ->> 'tracingspancontext'));
  if v_headers ->> 'tracingspancontext' is not null then
    v_headers := relay.read_properties(v_headers ->> 'tracingspancontext') || v_headers;
  end if;
  v_text := v_columns ->> (v_names ->> 'headers');
  if v_text not in ('', '[]', 'null') then
    begin
      v_headers := v_headers || coalesce((select jsonb_object_agg(h.key, h.value) from jsonb_each(v_text::jsonb) h), '{}');
    exception
      -- A value that is not a JSON object must not fail the application's insert.
      when data_exception then
        v_headers := v_headers || jsonb_build_object(v_names ->> 'headers', v_text);
    end;
  end if;
  v_text := v_columns ->> (v_names ->> 'id');
  if translate(v_text, '-', '') ~* '^([0-9a-f]{32}|\{[0-9a-f]{32}\})$' then
    v_message_id := translate(v_text, '-', '');
  elsif v_text is not null then
    -- No message_id is derived from such an id: a sequence gives its numbers out again after a failover.
    v_headers := v_headers || jsonb_build_object('id', v_text);
  end if;

  insert into relay.outbox (kind, key, payload, body, headers, message_id)
  values (coalesce(nullif(v_columns ->> (v_names ->> 'type'), ''), v_headers ->> 'aggregatetype'),
          v_columns ->> (v_names ->> 'aggregateid'), v_payload, v_body,
          (select jsonb_object_agg(h.key, h.value) from jsonb_each(v_headers) h where h.value <> 'null'),
          coalesce(v_message_id, gen_random_uuid()));
  -- Once in a session. At SERIALIZABLE, two writers that note the table could conflict, so that is left to the relays.
  if current_setting('relay.noted_' || tg_relid, true) is distinct from 'on'
     and current_setting('transaction_isolation') <> 'serializable' then
    if has_function_privilege('relay.note_source_tables()', 'execute') then
      perform set_config('relay.noted_' || tg_relid, 'on', false) where relay.note_source_tables();
    end if;
  end if;
  if tg_when = 'INSTEAD OF' then
    return new;
  end if;
  return null;
end
$$;
comment on function relay.capture is
  'Trigger for an outbox table or view of the application: writes a message for every new row.';

-- The trigger's second name. One trigger function cannot call another, so this one gets the same body.
do $alias$
begin
  execute format('create or replace function relay.accept_debezium() returns trigger language plpgsql'
                 ' set search_path = pg_catalog, pg_temp as %L',
                 (select p.prosrc from pg_proc p where p.oid = 'relay.capture()'::regprocedure));
end
$alias$;
comment on function relay.accept_debezium is 'Another name for relay.capture.';
