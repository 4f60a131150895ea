-- Head starts by delay, and reserved ids for hand-overs.

create table relay.delayed_jobs (
  adoption text,
  due_at   timestamptz,
  noted_at timestamptz default pg_catalog.clock_timestamp(),
  job_id   text,
  source   regclass not null,
  original text,
  delayed  text not null,
  primary key (adoption, due_at, noted_at, job_id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
alter table relay.delayed_jobs alter job_id set statistics 0;
comment on column relay.delayed_jobs.due_at is 'When the job would have been due, but not before its insert.';
comment on column relay.delayed_jobs.source is 'The native table.';
comment on column relay.delayed_jobs.original is 'The value that the application gave the delayed column.';

create view relay.own_delayed_jobs with (security_barrier) as
select d.adoption, d.due_at, d.job_id, d.source, d.original, d.delayed
  from relay.delayed_jobs d
 where pg_catalog.has_table_privilege(d.source::pg_catalog.oid, 'select')
   and pg_catalog.has_table_privilege(d.source::pg_catalog.oid, 'update')
   and not pg_catalog.row_security_active(d.source::pg_catalog.oid)
   and d.due_at between d.noted_at - interval '1 min' and d.noted_at + interval '1 s'
   and exists (select from relay.head_starts h where h.adoption = d.adoption)
  with check option;
comment on view relay.own_delayed_jobs is 'The delayed jobs of the tables that the current role may read and update. Triggers use it.';

alter table relay.head_starts add claim_condition text, add skipped bigint[];
comment on column relay.head_starts.claim_condition is 'The digest of the claim condition that fits the relays'' configuration.';
comment on column relay.head_starts.skipped is 'The hashed ids of skipped jobs, which a claim condition leaves to native workers.';

alter table relay.handovers add column next_id bigint;

-- The functions are installed here.

create trigger check_source before insert on relay.shadow_jobs for each row execute function relay.check_shadow_job();
create trigger reserve_ids before insert on relay.handovers for each row when (new.next_id is null)
  execute function relay.reserve_ids();
