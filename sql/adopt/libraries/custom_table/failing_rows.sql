-- Finds the rows of a custom table for which an expression fails.

-- name: try_all
-- Fails if a value of any unfinished job cannot be computed.
select count(*) from {jobs} t where {candidates} and case when {unfinished} then num_nulls({values}) >= 0 end

-- name: has_id
1 / ({value} is not null)::integer

-- name: sendable
-- Fails for a text that PostgreSQL would refuse to send to the relay.
convert_from(convert_to({value}, 'UTF8'), 'UTF8')

-- name: try_one
v_key := {key};
perform {value} from (select v_row.*) t;

-- name: search
-- Only PL/pgSQL can catch an error, and a DO block returns no rows. So the result is stored in a transaction-local setting.
#variable_conflict use_column
declare
  v_row {jobs};
  v_key text;
  v_waits boolean;
  v_job_key text;
  v_found json[] := array[]::json[];
begin
  for v_row in select t.* from {jobs} t where {candidates} loop
    begin
      v_key := 'where';
      v_waits := true;
      select {waiting} into v_waits from (select v_row.*) t where {unfinished};
      continue when not found;
{tries}
    exception
      when others then
        begin
          select {job_key} into v_job_key from (select v_row.*) t;
        exception
          when others then
            v_job_key := null;
        end;
        v_found := v_found || (select json_build_array({row_name}, v_key, sqlstate, v_waits, v_job_key) from (select v_row.*) t);
        exit when cardinality(v_found) > %(most)s;
    end;
  end loop;
  perform set_config('relay.failing_rows', to_json(v_found)::text, true);
end

-- name: run
do {body}

-- name: result
select current_setting('relay.failing_rows')
