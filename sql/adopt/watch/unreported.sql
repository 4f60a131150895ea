-- Updates and deletes in the native table that this session has not yet reported: also those of its earlier transactions, which
-- behind a pooler may be a worker's. The native schema may be in the search_path: only exact types, or pg_catalog.
select sum(pg_stat_get_xact_tuples_updated(relid) + pg_stat_get_xact_tuples_deleted(relid))::bigint as changes
  from pg_catalog.unnest(%(relations)s::oid[]) relid
