-- Adds what this transaction changed in the native table to the changes of relays. A session reports its counts once a second;
-- here it does so at the commit, so both numbers grow together.
with counted as materialized (
  select u.changes - %(before)s::bigint as changes, pg_stat_force_next_flush() from (
{unreported}
  ) u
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
