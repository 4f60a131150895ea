-- Finds stranded jobs: rows of relay.reserved_jobs that are neither moved to the outbox nor restored to their table.
--
-- A reserved job records its source table by oid. If a migration rebuilds the table, the name stays but the oid changes. So the
-- cut-over keeps a list of the oids that belong to the adoption, under details -> 'tables' in the 'start' row of
-- relay.cutover_log. Relays take only the jobs whose source is the current table or is in that list.

-- name: start_row
-- The id of the log row of the cut-over's latest start. Its details record the native table's oids and trigger.
(select max(s.id) from relay.cutover_log s where s.adoption = %(adoption)s and s.step = 'start')

-- name: former_tables
-- The oids of all tables that are recorded as belonging to the adoption.
array(select jsonb_array_elements_text(l.details -> 'tables')::oid
        from relay.cutover_log l where l.adoption = %(adoption)s and l.step = 'start')

-- name: note_table
-- Adds the current oid of the adopted table to the recorded oids, unless it is already listed.
with native as (
  select jsonb_build_array(c.oid::bigint) as id
    from pg_class c join pg_namespace n on n.oid = c.relnamespace
   where n.nspname = %(schema)s and c.relname = %(table)s
)
update relay.cutover_log l
   set details = l.details || jsonb_build_object('tables', coalesce(l.details -> 'tables', '[]') || native.id)
  from native
 where l.id = {adopt/cutover/stranded/start_row}
   and not coalesce(l.details -> 'tables', '[]') @> native.id

-- name: adoptions
select distinct r.adoption from relay.reserved_jobs r order by 1

-- name: is_attended
-- Whether a relay is ready to take reserved jobs. Such a relay holds the advisory lock from `hold_lock` in reservations.sql.
-- pg_locks shows the lock's two keys as classid and objid, which are unsigned.
exists (select from pg_locks l
         where l.locktype = 'advisory' and l.granted and l.mode = 'ExclusiveLock' and l.objsubid = 2 and l.objid = 2
           and l.database = (select d.oid from pg_database d where d.datname = current_database())
           and l.classid::bigint = hashtext('relay cutover of ' || %(adoption)s)::bigint & 4294967295)

-- name: jobs
-- Counts the stranded jobs of each source table. Returns the table's name (its oid if it was dropped), the number of jobs,
-- whether the table belongs to the adoption, and whether any job was refused.
--
-- A job is stranded if it could be neither restored nor moved, comes from a table that relays do not accept, or has been reserved
-- for more than `seconds`. If no relay is ready, all jobs are stranded.
select r.source::text, count(*), r.is_own, bool_or(r.is_refused)
  from (select k.source, k.reserved_at, k.is_refused,
               %(table)s::text is null or k.source::oid = any ({adopt/cutover/stranded/former_tables})
                 or exists (select from pg_class c join pg_namespace n on n.oid = c.relnamespace
                             where c.oid = k.source and n.nspname = %(schema)s and c.relname = %(table)s) as is_own
          from relay.reserved_jobs k where k.adoption = %(adoption)s) r
 where r.is_refused or not r.is_own or r.reserved_at < now() - %(seconds)s * interval '1 s'
    or not {adopt/cutover/stranded/is_attended}
 group by r.source, r.is_own
 order by 1

-- name: older
-- Counts the jobs that were reserved up to the cutoff time `at`, which defaults to now. Also returns the cutoff, so that the
-- caller can count the same jobs again, and whether a relay is ready.
select count(*), coalesce(%(at)s::timestamptz, now()), {adopt/cutover/stranded/is_attended}
  from relay.reserved_jobs r
 where r.adoption = %(adoption)s and r.reserved_at <= coalesce(%(at)s::timestamptz, now())

-- name: take_over
-- Adds the table `source` to the recorded oids, so that its reserved jobs belong to the adoption. Updates no row if that table
-- has no reserved jobs.
with former_tables as (
  select jsonb_agg(distinct r.source::oid::bigint) as ids from relay.reserved_jobs r
   where r.adoption = %(adoption)s and r.source::text = %(source)s
)
update relay.cutover_log l
   set details = l.details || jsonb_build_object('tables', coalesce(l.details -> 'tables', '[]') || former_tables.ids)
  from former_tables
 where l.id = {adopt/cutover/stranded/start_row}
   and former_tables.ids is not null
