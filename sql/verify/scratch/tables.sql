-- This folder is for SQLite: both sides are compared in a temporary file, which costs PostgreSQL nothing and bounds memory.
pragma journal_mode = off;
pragma synchronous = off;
pragma temp_store = file;
pragma cache_size = -32000;
create table moved (id integer primary key on conflict ignore, native_id);
create table taken_back (id integer primary key on conflict ignore);
create table undelivered (id integer primary key on conflict ignore, message_id, native_id, problem);
-- After the time that is verified, or by another sink.
create table delivered_otherwise (id integer primary key on conflict ignore);
-- In these two the rowid is the order: of delivery, and in the broker.
create table delivered (id integer, message_id, key_hash, digest, destination, position, created_at);
create table stored (destination, message_id, digest, part, position);
create table findings (problem, id integer, message_id, detail);
