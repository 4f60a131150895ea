-- Head starts by reservation.

create table relay.reserved_jobs (
  adoption    text,
  source      regclass,
  job_id      text,
  reserved_at timestamptz not null default pg_catalog.clock_timestamp(),
  is_refused  boolean not null default false,
  job         json not null,
  primary key (adoption, source, job_id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
comment on table relay.reserved_jobs is 'New jobs of a cut-over''s share, until a relay moves them or they return to their table.';
comment on column relay.reserved_jobs.source is 'The native table.';
comment on column relay.reserved_jobs.is_refused is 'True if the job could neither move nor return at the last try.';
comment on column relay.reserved_jobs.job is 'The native row, in the form of relay.outbox.native.';

create view relay.own_reserved_jobs with (security_barrier) as
select r.adoption, r.source, r.job_id, r.reserved_at, r.job
  from relay.reserved_jobs r
 where pg_catalog.has_table_privilege(r.source::pg_catalog.oid, 'select')
   and pg_catalog.has_table_privilege(r.source::pg_catalog.oid, 'insert')
   and pg_catalog.has_table_privilege(r.source::pg_catalog.oid, 'update, delete')
   and not pg_catalog.row_security_active(r.source::pg_catalog.oid)
  with check option;
comment on view relay.own_reserved_jobs is 'The reserved jobs of the tables that the current role may read and change. Triggers use it.';
