-- All that a file in sql/functions/ says about a function.
select oid::regprocedure::text, pg_get_functiondef(oid), obj_description(oid, 'pg_proc')
  from pg_proc where pronamespace = 'relay'::regnamespace
