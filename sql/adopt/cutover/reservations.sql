-- Head starts for tables whose jobs cannot be delayed. relay/adopt/cutover/reservations.py explains them.

-- name: body
-- Gives relays a head start: while one is ready, a new due job of their share is finished at its commit, and its row is saved in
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
{enter_zone}  -- In a serializable transaction, this trigger's reads could make another transaction fail.
  if pg_trigger_depth() > 1 or current_setting('transaction_isolation') = 'serializable'
     or 'on' in (current_setting('relay.moving', true), current_setting('relay.rolling_back', true)) then
    return null;
  end if;
  select h.share into v_share from relay.head_starts h
   where h.adoption = %(adoption)s and h.ends[1] between clock_timestamp() and clock_timestamp() + %(seconds)s * interval '1 s';
  -- A running relay holds this advisory lock, so a free lock shows at once that the last relay has died.
  if v_share is null or (case when pg_try_advisory_lock_shared({lock}) then pg_advisory_unlock_shared({lock}) end) then
    for v_id in select r.job_id from relay.own_reserved_jobs r
                 where r.adoption = %(adoption)s and r.source = {source}
                 order by r.reserved_at limit 1000 for update skip locked loop
      begin
        perform set_config('search_path', %(search_path)s, true);
{restore} into v_restored;
        assert v_restored.back operator(pg_catalog.=) 1;
        perform pg_catalog.set_config('search_path', 'pg_catalog,pg_temp', true);
{wake}
      exception
        when others or assert_failure then
          null;
      end;
    end loop;
  -- The time limit keeps the commit of a bulk insert short. If the number of columns has changed since this trigger was created,
  -- the saved row could lack a value, so nothing is reserved.
  elsif tg_level = 'ROW' and clock_timestamp() < greatest(statement_timestamp(), now()) + %(seconds)s * interval '1 s'
        and (select count(*) from pg_attribute a where a.attrelid = {source} and a.attnum > 0 and not a.attisdropped) = %(columns)s then
    -- The transaction may have changed the row since it inserted it. A time in whole seconds may have been rounded up.
    select s.id into v_id from (
{sample}
           ) s
     where (s.run_at is null or s.run_at <= clock_timestamp() + interval '1 s') and relay.bucket_of(s.key, s.id, null) < v_share;
    if found then
      select array[{texts}] into strict v_row from {jobs} j where {j_is_new};
      perform set_config('search_path', %(search_path)s, true);
{finish};
      perform pg_catalog.set_config('search_path', 'pg_catalog,pg_temp', true);
      if exists (select from {jobs} t where {t_is_new} and {waiting}) then
        raise 'the job still waits';
      end if;
      select t.xmin::text into v_version from {jobs} t where {t_is_new};
      insert into relay.own_reserved_jobs (adoption, source, job_id, job)
      values (%(adoption)s, {source}, v_id, json_object(array['', {names}], array[v_version] || v_row));
    end if;
  end if;
  return null;
exception
  when others then
    return null;
end

-- name: lock_key
hashtext('relay cutover of ' || %(adoption)s), 2

-- name: source
{table}::regclass

-- name: is_new
{alias}.{column} operator(pg_catalog.=) new.{column}

-- name: new_row
(select t.* from {jobs} t where {t_is_new})

-- name: returned_id
array[v_id]

-- name: wake
{wake} into v_restored;

-- name: own_gone
-- If the table's columns have changed since a job was saved, the job is left to a relay, which can handle renamed columns.
gone as materialized (
  delete from relay.own_reserved_jobs r
   where r.adoption operator(pg_catalog.=) %(adoption)s and r.job_id operator(pg_catalog.=) v_id
     and r.source::pg_catalog.oid operator(pg_catalog.=) {source}::pg_catalog.oid
     and (array(select pg_catalog.json_object_keys(r.job)))[2:] operator(pg_catalog.=) array(
           select a.attname::pg_catalog.text from pg_catalog.pg_attribute a
            where a.attrelid operator(pg_catalog.=) r.source::pg_catalog.oid and a.attnum operator(pg_catalog.>) 0
              and not a.attisdropped order by a.attnum)
  returning 1 as id, r.job as native, r.job_id as native_id, null::pg_catalog.text as kind, null::pg_catalog.text as queue
)

-- name: hold_lock
-- Takes the session-level lock that tells the trigger that a relay is alive. If the holder dies, another relay takes the lock at
-- its next renewal.
select pg_try_advisory_lock(hashtext('relay cutover of ' || %(adoption)s), 2)

-- name: lock
-- Locks the oldest jobs that were reserved at least `seconds` ago, as many as fit into a batch, but at least one.
select s.row_ctid::text
  from (select f.row_ctid, sum(f.size) over (order by f.is_refused, f.reserved_at rows unbounded preceding) - f.size as bytes_before
          from (select r.ctid as row_ctid, r.is_refused, r.reserved_at, octet_length(r.job::text) as size
                  from relay.reserved_jobs r
                 where r.adoption = %(adoption)s
                   and (r.source = to_regclass(format('%%I.%%I', %(schema)s::text, %(table)s::text))
                        or r.source::oid = any ({adopt/cutover/stranded/former_tables}))
                   and r.reserved_at <= clock_timestamp() - %(seconds)s * interval '1 s'
                 order by r.is_refused, r.reserved_at
                 limit %(limit)s
                   for update skip locked) f) s
 where s.bytes_before < %(bytes)s

-- name: rows
-- Reserved jobs as rows of the native table. This replaces that table in the statements of a move.
(select {columns}, r.native ->> '' as relay_finished_by, r.reserved_at as relay_reserved_at
   from (select {native} as native, s.reserved_at, json_populate_record(null::{jobs}, {native}) as job
           from relay.reserved_jobs s where s.ctid = any ({places}::tid[]) offset 0) r)

-- name: write_position
t.relay_reserved_at

-- name: finished_by
j.relay_finished_by

-- name: forget
delete from relay.reserved_jobs r
 where r.ctid operator(pg_catalog.=) any ({places}::pg_catalog.tid[])
   and r.job_id operator(pg_catalog.=) any (%(ids)s::pg_catalog.text[])

-- name: rename
-- Renames columns in saved rows, and keeps their order. A column whose new name is empty is left out.
update relay.reserved_jobs r
   set job = (select json_object_agg(coalesce(%(names)s::jsonb ->> e.key, e.key), e.value order by e.ordinal)
                from json_each_text(r.job) with ordinality as e (key, value, ordinal)
               where %(names)s::jsonb ->> e.key is distinct from '')
 where r.ctid = any (%(places)s::tid[])
returning r.ctid::text

-- name: left
select r.ctid::text from relay.reserved_jobs r where r.ctid = any (%(places)s::tid[]) order by r.reserved_at

-- name: mark_refused
update relay.reserved_jobs r set is_refused = true where r.ctid = any (%(places)s::tid[]) and not r.is_refused

-- name: shapes
-- Like `shapes` in rollback.sql.
select array(select json_object_keys(r.job)), r.source::oid::text, array_agg(r.ctid::text order by r.reserved_at)
  from relay.reserved_jobs r
 where r.ctid = any (%(places)s::tid[])
 group by 1, 2
 order by min(r.reserved_at)

-- name: gone
-- Like `gone` in rollback.sql.
gone as materialized (
  delete from relay.reserved_jobs s
   where s.ctid operator(pg_catalog.=) any (%(places)s::pg_catalog.tid[])
  returning s.ctid as id, {native} as native, s.job_id as native_id, null::pg_catalog.text as kind, null::pg_catalog.text as queue
)
