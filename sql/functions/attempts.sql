-- The list of failed attempts that is stored in a message's row.

-- If consecutive attempts fail in the same way, only the latest entry keeps the error and traceback, which saves space. Corresponding
-- entries of the columns failed_attempts and error_texts have the same timestamp.
create or replace function relay.add_attempt(past jsonb, has_failed boolean, attempt bigint, error text, traceback text) returns jsonb
language plpgsql stable set search_path = pg_catalog, pg_temp
as $$
declare
  v_failure jsonb;
begin
  if has_failed is not true then
    return past;
  end if;
  v_failure := jsonb_strip_nulls(jsonb_build_object('error', error, 'traceback', left(traceback, 8000)));
  past := case when jsonb_typeof(past) = 'array' then past else '[]' end;
  if past -> -1 -> 'failure' = v_failure then
    past := past #- '{-1,failure}';
  end if;
  if jsonb_array_length(past) >= 20 then
    past := past - 0;
  end if;
  return past || jsonb_build_object('attempt', attempt, 'failure', v_failure,
                                    'at', to_char(statement_timestamp() at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'));
end
$$;
comment on function relay.add_attempt is 'If has_failed, append an entry to a list of failed attempts, and keep the latest twenty.';
