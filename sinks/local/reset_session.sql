-- What `discard all` does, except that prepared statements stay, because the driver may keep a list of its own.
set session authorization default;
reset role;
reset all;
close all;
unlisten *;
select pg_catalog.pg_advisory_unlock_all();
discard temp;
discard sequences
