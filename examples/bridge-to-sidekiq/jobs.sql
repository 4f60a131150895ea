create table jobs (
  id bigserial primary key,
  job_class text not null,
  args jsonb not null,
  run_at timestamptz not null default now(),
  finished_at timestamptz
);

insert into jobs (job_class, args, run_at, finished_at) values
  ('SendReceipt', '[41]', now() - interval '1 day', now() - interval '1 day'),
  ('SendReceipt', '[42]', now(), null),
  ('SendReceipt', '[43]', now() + interval '1 day', null);
