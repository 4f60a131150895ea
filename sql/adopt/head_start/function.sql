create function {function}() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp set lock_timeout = '50ms'
as {body}
