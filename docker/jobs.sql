-- An application's own jobs table, which the relay of docker-compose.yml bridges to Sidekiq.
create table if not exists jobs (
  id bigserial primary key,
  job_class text not null,
  args jsonb not null default '[]',
  finished_at timestamptz
);
