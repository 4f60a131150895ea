-- Adds what this transaction changed in the native table to the changes of relays. A session reports its counts once a second;
-- here it does so at the commit, so both numbers grow together and the next transaction counts from 0.
-- The native schema is in the search_path: only exact types, or pg_catalog.
with counted as materialized (
  select sum(pg_stat_get_xact_tuples_updated(relid) + pg_stat_get_xact_tuples_deleted(relid))::bigint as changes,
         pg_stat_force_next_flush()
    from pg_catalog.unnest(%(relations)s::oid[]) relid
), added as (
  update relay.own_changes o
     set changes = o.changes + counted.changes
    from counted
   where o.native = %(native)s::text
     and o.slot = (select f.slot from relay.own_changes f where f.native = %(native)s::text limit 1 for update skip locked)
  returning true
)
insert into relay.own_changes (native, changes)
select %(native)s::text, counted.changes from counted where not exists (select from added)
