-- What the plan of the release with schema 40 printed for the table of test_reservations.py. APP is the producer. Never edit it.
grant relay_writer to "APP";
-- The application's inserts would queue behind a statement that waits for the table. If one times out, run them again.
set lock_timeout = '1s';
drop function if exists "public"."relay_head_start_jobs"() cascade;
create function "public"."relay_head_start_jobs"() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp set lock_timeout = '50ms' set timezone = 'UTC' set datestyle = 'ISO'
set intervalstyle = 'postgres' set extra_float_digits = 1 set enable_seqscan = off set jit = off
as '-- Gives relays a head start: while one is ready, a new due job of their share is finished at its commit, and its row is saved in
-- relay.reserved_jobs. While none is ready, any change of the table returns such jobs. This runs as the application. If anything
-- fails, the job stays as it is.
#variable_conflict use_column
declare
  v_share smallint;
  v_id text;
  v_row text[];
  v_version text;
  v_restored record;
begin
  -- In a serializable transaction, what this reads could make another transaction fail.
  if pg_trigger_depth() > 1 or current_setting(''transaction_isolation'') = ''serializable''
     or ''on'' in (current_setting(''relay.moving'', true), current_setting(''relay.rolling_back'', true)) then
    return null;
  end if;
  select h.share into v_share from relay.head_starts h
   where h.adoption = ''jobs'' and h.ends[1] between clock_timestamp() and clock_timestamp() + 3600.0 * interval ''1 s'';
  -- A relay holds this lock, so it is free as soon as the last one has died.
  if v_share is null or (case when pg_try_advisory_lock_shared(hashtext(''relay cutover of '' || ''jobs''), 2) then pg_advisory_unlock_shared(hashtext(''relay cutover of '' || ''jobs''), 2) end) then
    for v_id in select r.job_id from relay.own_reserved_jobs r
                 where r.adoption = ''jobs'' and r.source = ''"public"."jobs"''::regclass
                 order by r.reserved_at limit 1000 for update skip locked loop
      begin
        perform set_config(''search_path'', ''pg_catalog,"public",pg_temp'', true);
-- Restores the jobs of `gone` exactly: a row that the library keeps after a success is updated, and a deleted one is
-- inserted. Returns the jobs'' ids, kinds and queues, and the number restored. The sink must be halted. The library''s schema is in
-- the search_path, for its triggers, so every operator is qualified. Only the row version that the move wrote is updated: any
-- other row with that id may be another job, and the table''s key then refuses the insert. Kept rows are locked first,
-- because the library''s clean-up may delete one that this statement''s snapshot still shows.
with gone as materialized (
  delete from relay.own_reserved_jobs r
   where r.adoption operator(pg_catalog.=) ''jobs'' and r.job_id operator(pg_catalog.=) v_id
     and r.source::pg_catalog.oid operator(pg_catalog.=) ''"public"."jobs"''::regclass::pg_catalog.oid
  returning 1 as id, r.job as native, r.job_id as native_id, null::pg_catalog.text as kind, null::pg_catalog.text as queue
), back as materialized (
  select g.id, g.native, pg_catalog.json_populate_record(null::"public"."jobs", g.native) as job from gone g order by g.id
), kept as materialized (
  select array(select r.id
                 from back r
                 join "public"."jobs" j on j."id" operator(pg_catalog.=) (r.job)."id" and j.xmin::pg_catalog.text operator(pg_catalog.=) (r.native operator(pg_catalog.->>) '''')
                  for update of j) as ids
), changed as (
  update "public"."jobs" j set "kind" = (r.job)."kind", "payload" = (r.job)."payload", "account" = (r.job)."account", "status" = (r.job)."status", "at" = (r.job)."at", "extra" = (r.native operator(pg_catalog.->>) ''extra'')::"pg_catalog"."jsonb", "ratio" = (r.job)."ratio"
    from back r, kept k
   where r.id operator(pg_catalog.=) any (k.ids)
     and j."id" operator(pg_catalog.=) (r.job)."id" and j.xmin::pg_catalog.text operator(pg_catalog.=) (r.native operator(pg_catalog.->>) '''')
  returning 1 as one
), added as (
  insert into "public"."jobs" ("id", "kind", "payload", "account", "status", "at", "extra", "ratio") overriding system value
  select (r.job)."id", (r.job)."kind", (r.job)."payload", (r.job)."account", (r.job)."status", (r.job)."at", (r.native operator(pg_catalog.->>) ''extra'')::"pg_catalog"."jsonb", (r.job)."ratio"
    from back r, kept k
   where r.id operator(pg_catalog.<>) all (k.ids)
  returning 1 as one
)
select pg_catalog.array_agg(g.native_id), pg_catalog.array_agg(g.kind), pg_catalog.array_agg(g.queue),
       (select pg_catalog.count(*) from changed) operator(pg_catalog.+) (select pg_catalog.count(*) from added) as back
  from gone g
 into v_restored;
        assert v_restored.back operator(pg_catalog.=) 1;
        perform pg_catalog.set_config(''search_path'', ''pg_catalog,pg_temp'', true);

      exception
        when others or assert_failure then
          null;
      end;
    end loop;
  -- The limit of time keeps the commit of a bulk insert short. With another number of columns, a value would not be saved.
  elsif tg_level = ''ROW'' and clock_timestamp() < greatest(statement_timestamp(), now()) + 3600.0 * interval ''1 s''
        and (select count(*) from pg_attribute a where a.attrelid = ''"public"."jobs"''::regclass and a.attnum > 0 and not a.attisdropped) = 9 then
    -- The transaction may have changed the row since it inserted it. A time in whole seconds may have been rounded up.
    select s.id into v_id from (
select t."id"::text as id, null::text as queue, t."kind"::text as kind, t."payload"::text as body, null::text as key, null::timestamptz as run_at,
       0 as attempts, null::integer as max_attempts, null::integer as priority, null::text as headers,
       extract(epoch from now() - null::timestamptz)::float8 as age
  from (select t.* from "public"."jobs" t where t."id" operator(pg_catalog.=) new."id") t
 where t."status" in (''new'')
   and (NULL::text[] is null or null::text = any (NULL::text[]))
   and (NULL::text[] is null or t."kind"::text like any (NULL::text[]))
 order by t."id"
 limit 1

           ) s
     where (s.run_at is null or s.run_at <= clock_timestamp() + interval ''1 s'') and relay.bucket_of(s.key, s.id, null) < v_share;
    if found then
      select array[case when num_nulls(j."id") = 0 then concat(j."id") end, case when num_nulls(j."kind") = 0 then concat(j."kind") end, case when num_nulls(j."payload") = 0 then concat(j."payload") end, case when num_nulls(j."account") = 0 then concat(j."account") end, case when num_nulls(j."status") = 0 then concat(j."status") end, case when num_nulls(j."at") = 0 then concat(j."at") end, case when num_nulls(j."extra") = 0 then concat(j."extra") end, case when num_nulls(j."ratio") = 0 then concat(j."ratio") end, case when num_nulls(j."twice") = 0 then concat(j."twice") end] into strict v_row from "public"."jobs" j where j."id" operator(pg_catalog.=) new."id";
      perform set_config(''search_path'', ''pg_catalog,"public",pg_temp'', true);
delete from "public"."jobs" t where t."id" operator(pg_catalog.=) new."id"
;
      perform pg_catalog.set_config(''search_path'', ''pg_catalog,pg_temp'', true);
      if exists (select from "public"."jobs" t where t."id" operator(pg_catalog.=) new."id" and t."status" in (''new'')) then
        raise ''the job still waits'';
      end if;
      select t.xmin::text into v_version from "public"."jobs" t where t."id" operator(pg_catalog.=) new."id";
      insert into relay.own_reserved_jobs (adoption, source, job_id, job)
      values (''jobs'', ''"public"."jobs"''::regclass, v_id, json_object(array['''', ''id'', ''kind'', ''payload'', ''account'', ''status'', ''at'', ''extra'', ''ratio'', ''twice''], array[v_version] || v_row));
    end if;
  end if;
  return null;
exception
  when others then
    return null;
end';
create trigger "relay_return_jobs" after update or delete on "public"."jobs" for each statement execute function "public"."relay_head_start_jobs"();
create constraint trigger "relay_head_start_jobs" after insert on "public"."jobs" deferrable initially deferred for each row execute function "public"."relay_head_start_jobs"();
reset lock_timeout;
