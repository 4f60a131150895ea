-- The other library's triggers name its tables without a schema. From here on our statements say pg_catalog.
select set_config('search_path', 'pg_catalog,' || quote_ident(%(schema)s) || ',pg_temp', true)
