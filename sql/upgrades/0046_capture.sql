-- The capture trigger's second name, and an error for replica sessions.

-- The functions are installed here.

create or replace view relay.triggered_tables as
with triggers as (
  -- The bit 4 of tgtype stands for inserts.
  select g.tgrelid, g.tgname, g.tgparentid, g.tgenabled in ('O', 'A') and g.tgtype & 4 > 0 as fires
    from pg_depend d
   cross join lateral (select * from pg_trigger t where t.oid = d.objid offset 0) g
   where d.refclassid = 'pg_proc'::regclass and d.classid = 'pg_trigger'::regclass
     and d.refobjid in ('relay.capture()'::regprocedure, 'relay.accept_debezium()'::regprocedure)
), found (relid, fires) as (
  select g.tgrelid,
         g.fires and not exists (select from triggers p
                                  where p.tgparentid <> 0 and p.tgname = g.tgname and not p.fires
                                    and pg_partition_root(p.tgrelid) = pg_partition_root(g.tgrelid))
    from triggers g
   where g.tgparentid = 0
   union all
  select (select r.ev_class from pg_rewrite r where r.oid = d.objid),
         exists (select from triggers g where g.tgrelid = d.refobjid and g.fires)
    from pg_depend d
   where d.refclassid = 'pg_class'::regclass and d.refobjid = 'relay.debezium_outbox'::regclass
     and d.classid = 'pg_rewrite'::regclass
)
select f.relid, c.name, bool_or(f.fires) as fires
  from found f
 cross join lateral (select format('%s.%I', k.relnamespace::regnamespace, k.relname) as name from pg_class k
                      where k.oid = f.relid and k.relnamespace <> 'relay'::regnamespace and k.relpersistence <> 't' offset 0) c
 group by f.relid, c.name;
comment on view relay.triggered_tables is 'The tables and views that have the capture trigger under either name, or lead to it.';

create trigger route_3_skipped before insert on relay.outbox
  for each row when (new.shard is null) execute function relay.refuse_skipped_routing();
alter table relay.outbox enable always trigger route_3_skipped;

insert into relay.source_tables (name, relid) select name, relid from relay.triggered_tables on conflict do nothing;
