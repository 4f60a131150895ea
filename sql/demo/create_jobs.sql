-- A table of jobs as many applications have one.
create table public.letters (
  id bigint generated always as identity primary key, kind text not null, number integer not null, payload json not null
)
