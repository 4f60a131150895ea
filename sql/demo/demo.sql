-- `relay demo`.

-- name: create_jobs
-- A typical application's job table.
create table public.letters (
  id bigint generated always as identity primary key, kind text not null, number integer not null, payload json not null,
  run_at timestamptz not null default now()
)

-- name: held
-- The number of messages that the relay with this process id has claimed, by sink.
select sink, sum(cardinality(ids))::bigint from relay.claims where split_part(worker, ':', 2) = %(pid)s group by sink

-- name: add_jobs
insert into public.letters (kind, number, payload)
select 'SendLetter', n, json_build_array(n) from generate_series(%(first)s::integer, %(last)s::integer) n

-- name: run_jobs
-- The work of a native worker: lock the next unlocked jobs, and delete them as done.
delete from public.letters l
 where l.id = any (array(select n.id from public.letters n where n.run_at <= now() order by n.id limit 5 for update skip locked))
returning l.number

-- name: pending
select count(*) from relay.outbox
