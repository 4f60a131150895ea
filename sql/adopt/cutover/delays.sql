-- Head starts for a custom table. relay/adopt/cutover/delays.py explains them.

-- name: body
-- Gives relays a head start: a new due job of their share is delayed by a few seconds, and noted in relay.delayed_jobs. This runs
-- as the producer. If anything fails, the job is inserted unchanged.
#variable_conflict use_column
declare
  v_share smallint;
  v_end timestamptz;
  v_due timestamptz;
  v_id text;
  v_job record;
  v_needs_no_note boolean;
begin
{enter_zone}  select h.share, h.ends[1] into v_share, v_end from relay.head_starts h where h.adoption = %(adoption)s;
  if (v_end > clock_timestamp() and v_end <= clock_timestamp() + %(seconds)s * interval '1 s') is not true
     or current_setting('relay.rolling_back', true) = 'on' then
    return new;
  end if;
  -- A job that is meant to run at once may have a time slightly ahead: it was rounded up, or comes from another clock.
  v_job := new;
  select {time} into v_due from {job} t;
  if v_due > now() then
    v_job.{column} := {past};
  end if;
  select s.id, greatest(v_due, s.run_at) into v_id, v_due from (
{sample}
         ) s
   where relay.bucket_of(s.key, s.id, null) < v_share;
  if not found or v_due > clock_timestamp() + interval '1 s' then
    return new;
  end if;
  -- The job must wait again once the delay has passed.
  v_job.{column} := {past};
  if not exists (select from {job} t where {waiting}) then
    return new;
  end if;
  v_job.{column} := {noted_end};
  if not exists (select from {job} t
                  where {time} > greatest(v_due, clock_timestamp()) and {time} < v_end + interval '1 s' and {checks}) then
    return new;
  end if;
  v_needs_no_note := {is_precise} and (v_due > clock_timestamp()) is not true;
  insert into relay.own_delayed_jobs (adoption, due_at, job_id, source, original, delayed)
  values (%(adoption)s, greatest(v_due, clock_timestamp()), v_id, {table}::regclass, new.{column}::text, {delayed});
  return v_job;
exception
  when others then
    -- The role may lack the privilege to write notes. If the column has microseconds, relays can recognize the job by a published
    -- end time instead.
    if v_needs_no_note then
      new.{column} := {published_end};
    end if;
    return new;
end

-- name: delayed
v_job.{column}::text

-- name: job
-- The reference to the table makes each session replan the statement after a column's type has changed.
(select v_job.* where {table}::regclass is not null)

-- name: past
now() - interval '2 s'

-- name: noted_end
v_end + interval '1 microsecond'

-- name: published_end
v_end

-- name: lock_notes
-- Locks the oldest notes. The last two columns say whether the note belongs to the adopted table or a predecessor, and whether
-- its job has been due for `seconds`. If `seconds` is null, every job qualifies.
select d.ctid::text, d.job_id, d.original, d.delayed,
       d.source = to_regclass(format('%%I.%%I', %(schema)s::text, %(table)s::text))
         or d.source::oid = any ({adopt/cutover/stranded/former_tables}),
       (d.due_at > now() - %(seconds)s::float8 * interval '1 s') is not true
  from relay.delayed_jobs d
 where d.adoption = %(adoption)s
 order by d.due_at, d.noted_at
 limit %(limit)s
   for update skip locked

-- name: lock_jobs
-- Locks the noted jobs that are still delayed, and that would be waiting without the delay. Returns the note's number, the job's
-- key, and the row's tableoid and ctid. The ctid is null if another session has locked the row, or has just changed it.
with noted as materialized (
  select distinct on (j.id) n.nth, j.key, j.relation, j.place
    from (select {id} as id, {key} as key, t.tableoid as relation, t.ctid as place, t.{column} as value, t.*::{jobs} as job
            from {jobs} t where {among_ids} offset 0) j
    join unnest(%(ids)s::text[], %(originals)s::text[], %(delayed)s::text[]) with ordinality as n (id, original, delayed, nth)
      on n.id = j.id and n.delayed::{type} = j.value
   where exists (select from json_populate_record(j.job, json_build_object(%(name)s::text, n.original)) t where {waiting})
   order by j.id, n.nth
)
select n.nth, n.key, n.relation,
       (select t.ctid::text from {jobs} t where t.tableoid = n.relation and t.ctid = n.place for update skip locked)
  from noted n
 order by n.nth

-- name: restore
-- The table's schema is in the search_path, for its triggers, so every operator is qualified.
update {jobs} t set {column} = n.original::{type}
  from rows from (pg_catalog.unnest(%(relations)s::pg_catalog.oid[]), pg_catalog.unnest(%(rows)s::pg_catalog.tid[]),
                  pg_catalog.unnest(%(originals)s::pg_catalog.text[])) as n (relation, place, original)
 where t.ctid operator(pg_catalog.=) any (%(rows)s::pg_catalog.tid[])
   and t.ctid operator(pg_catalog.=) n.place and t.tableoid operator(pg_catalog.=) n.relation

-- name: delete_notes
delete from relay.delayed_jobs d where d.ctid = any (%(places)s::tid[])

-- name: is_noted
(({id}, {value}) in (select d.job_id, d.delayed from relay.delayed_jobs d where d.adoption = %(adoption)s))
