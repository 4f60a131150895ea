-- Content stays out of the planner's statistics.

alter table relay.outbox
  alter key set statistics 0, alter body set statistics 0, alter headers set statistics 0, alter dedupe_key set statistics 0,
  alter last_error set statistics 0, alter past_errors set statistics 0, alter destination set statistics 0;
alter table relay.dead
  alter key set statistics 0, alter body set statistics 0, alter headers set statistics 0, alter dedupe_key set statistics 0,
  alter error set statistics 0, alter past_errors set statistics 0;
alter table relay.history_batches
  alter keys set statistics 0, alter bodies set statistics 0, alter headers set statistics 0, alter destinations set statistics 0,
  alter failures set statistics 0;
alter table relay.stuck_keys alter key set statistics 0, alter reason set statistics 0, alter destination set statistics 0;
alter table relay.destinations alter destination set statistics 0, alter reason set statistics 0;
alter table relay.shadow_jobs alter job set statistics 0;
alter table relay.holds alter key set statistics 0, alter header_values set statistics 0, alter reason set statistics 0;
alter table relay.replays alter key set statistics 0, alter command set statistics 0;
alter table relay.audit alter filter set statistics 0, alter reason set statistics 0;
alter table relay.actions
  alter filter set statistics 0, alter chosen set statistics 0, alter outcome set statistics 0, alter reason set statistics 0,
  alter error set statistics 0;
alter table relay.figures alter reading set statistics 0;
alter table relay.relays alter circuits set statistics 0, alter adoptions set statistics 0;

-- `analyze` skips these columns from now on, and so would keep what it has gathered. Before PostgreSQL 18, only a superuser can delete
-- that. `relay erase` warns while any is left.
do $$
declare
  v_column record;
begin
  for v_column in
    select c.oid, c.relname::text, a.attnum, a.attname::text, s.inherited
      from pg_catalog.pg_stats s
      join pg_catalog.pg_class c on c.relnamespace = 'relay'::regnamespace and c.relname = s.tablename
      join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attname = s.attname
     where s.schemaname = 'relay' and a.attstattarget = 0
  loop
    if pg_catalog.has_table_privilege('pg_catalog.pg_statistic', 'delete') then
      delete from pg_catalog.pg_statistic where starelid = v_column.oid and staattnum = v_column.attnum;
    elsif pg_catalog.current_setting('server_version_num')::integer >= 180000 then
      perform pg_catalog.pg_clear_attribute_stats('relay', v_column.relname, v_column.attname, v_column.inherited);
    end if;
  end loop;
end
$$;
