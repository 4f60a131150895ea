-- Reserved jobs that neither move nor return to their table.

-- name: start_row
-- The id of the log's row whose details hold what is known of the native table.
(select max(s.id) from relay.cutover_log s where s.adoption = %(adoption)s and s.step = 'start')

-- name: former_tables
-- The oids of the tables that have had the name of the adoption's table.
array(select jsonb_array_elements_text(l.details -> 'tables')::oid
        from relay.cutover_log l where l.adoption = %(adoption)s and l.step = 'start')

-- name: note_table
-- Adds the table that has the configured name now to those of the cut-over's start.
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
-- Whether a relay holds the lock without which the trigger reserves no job.
exists (select from pg_locks l
         where l.locktype = 'advisory' and l.granted and l.mode = 'ExclusiveLock' and l.objsubid = 2 and l.objid = 2
           and l.database = (select d.oid from pg_database d where d.datname = current_database())
           and l.classid::bigint = hashtext('relay cutover of ' || %(adoption)s)::bigint & 4294967295)

-- name: jobs
-- The stranded jobs by the table that they came from: its name or else its oid, their number, whether the table is or was the
-- adoption's, and whether they were refused. Jobs of any other table are stranded from the start, as no relay takes them.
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
-- The number of jobs that were reserved before `at`, or before now if it is null; that time; and whether a relay is ready.
select count(*), coalesce(%(at)s::timestamptz, now()), {adopt/cutover/stranded/is_attended}
  from relay.reserved_jobs r
 where r.adoption = %(adoption)s and r.reserved_at <= coalesce(%(at)s::timestamptz, now())

-- name: take_over
-- Makes the jobs that were reserved from the table `source` count as those of the adoption's table.
with taken as (
  select jsonb_agg(distinct r.source::oid::bigint) as ids from relay.reserved_jobs r
   where r.adoption = %(adoption)s and r.source::text = %(source)s
)
update relay.cutover_log l
   set details = l.details || jsonb_build_object('tables', coalesce(l.details -> 'tables', '[]') || taken.ids)
  from taken
 where l.id = {adopt/cutover/stranded/start_row}
   and taken.ids is not null
