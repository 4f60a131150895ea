-- The old queue: 800 jobs that are due now, and 200 that are due tomorrow.
create table jobs (id bigserial primary key, kind text not null, payload jsonb not null, run_at timestamptz not null);
insert into jobs (kind, payload, run_at)
select 'SendReceipt', jsonb_build_array(n), now() + interval '1 day' * (n % 5 = 0)::int from generate_series(1, 1000) n;
