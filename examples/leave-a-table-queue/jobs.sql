-- The old queue. Its workers claim a pending job with SKIP LOCKED, and a reaper frees the jobs whose lease has run out.
create table jobs (
  id           bigint generated always as identity primary key,
  kind         text not null,
  payload      jsonb not null,
  status       text not null default 'pending' check (status in ('pending', 'running', 'done', 'failed')),
  run_at       timestamptz not null default now(),
  attempts     integer not null default 0,
  max_attempts integer not null default 5,
  leased_until timestamptz,
  last_error   text
);
create index jobs_pending on jobs (run_at, id) where status = 'pending';

-- 800 jobs that are due now, and 200 that are due tomorrow.
insert into jobs (kind, payload, run_at)
select 'send_receipt', jsonb_build_object('order', n), now() + interval '1 day' * (n % 5 = 0)::int
  from generate_series(1, 1000) n;
