-- `relay verify`: compares moved jobs, the ledger and the broker. The `scratch_` statements are for SQLite.

-- name: window
-- The start and end of the period to verify, limited to the cut-over; the current time; and the name of the ledger.
select greatest(%(since)s::timestamptz, c.started_at), least(%(until)s::timestamptz, now()), now(), c.ledger::text
  from relay.cutovers c
 where c.adoption = %(adoption)s

-- name: scratch_tables
-- Both sides are compared in a temporary SQLite file, which puts no load on PostgreSQL and bounds memory.
pragma journal_mode = off;
pragma synchronous = off;
pragma temp_store = file;
pragma cache_size = -32000;
create table moved (id integer primary key on conflict ignore, native_id);
create table taken_back (id integer primary key on conflict ignore);
create table undelivered (id integer primary key on conflict ignore, message_id, native_id, problem);
-- Delivered after the verified period, or by another sink.
create table delivered_otherwise (id integer primary key on conflict ignore);
-- In the next two tables, the rowid gives the order: the delivery order in `delivered`, and the broker's order in `stored`.
create table delivered (id integer, message_id, key_hash, digest, destination, position, created_at);
create table stored (destination, message_id, digest, part, position);
create table findings (problem, id integer, message_id, detail);

-- name: scratch_insert
insert into {table} values {rows}

-- name: moves
-- A page of the batches that were moved or, if `back` is true, restored by a rollback.
select m.at, m.nth, m.ids, m.native_ids
  from relay.moves m
 where m.adoption = %(adoption)s and (m.at, m.nth) > (%(at)s, %(after)s::bigint) and m.at <= %(until)s
   and (m.native_ids is null) = %(back)s
 order by m.at, m.nth
 limit 200

-- name: undelivered
-- The adoption's messages in the outbox and among the dead, in one snapshot. The last column is the problem, or null if the
-- message is just waiting.
select o.id, o.message_id::text, left(o.headers ->> 'native_id', 200),
       case when o.run_at > now() and o.run_at < 'infinity' and o.last_error is null then null
            when case when o.last_error is null then coalesce(nullif(o.run_at, 'infinity'), o.due_at, o.created_at)
                      else o.created_at end < now() - make_interval(secs => %(max_age)s)
            then concat_ws(': ', 'still waits', o.last_error) end
  from relay.outbox o
 where o.sink = %(sink)s and o.created_at <= %(until)s and o.headers ->> 'adopted_from' = %(adoption)s
 union all
select d.id, d.message_id::text, left(d.headers ->> 'native_id', 200), 'dead: ' || d.error
  from relay.dead d
 where d.sink = %(sink)s and d.created_at <= %(until)s and d.headers ->> 'adopted_from' = %(adoption)s

-- name: ledger
-- A page of the ledger, in the order of delivery. Reading it all in one long snapshot would hold back vacuum.
select l.at, l.id, convert_to(l.message_id::text, 'UTF8'), l.key_hash, l.digest, l.destination, l.position, l.created_at,
       l.sink = %(sink)s
  from relay.ledger l
 where l.adoption = %(adoption)s and (l.at, l.id) > (%(at)s, %(after)s::bigint) and l.at between %(at)s and %(until)s
 order by l.at, l.id
 limit 20000

-- name: scratch_destinations
select destination, min(created_at) from delivered where destination <> '' group by destination

-- name: scratch_compare
create index stored_by_id on stored (message_id, destination, digest, part);
create table compared as
select d.rowid as nth, d.key_hash, d.destination, d.position is not null as answered, count(s.rowid) as copies,
       max(s.digest <> d.digest) as altered, min(s.rowid) as place, min(s.part) as part
  from delivered d
  left join stored s on s.message_id = d.message_id and s.destination = d.destination
 group by d.rowid;

insert into findings
select p.column1, d.id, d.message_id,
       coalesce(d.destination, '') || coalesce(', acknowledged at ' || d.position, '')
         || coalesce(', found at ' || (select group_concat(position, ' and ')
                                         from (select s.position from stored s
                                                where s.message_id = d.message_id and s.destination = d.destination
                                                limit 5)), '')
  from compared c
 cross join (values ('missing'), ('duplicated'), ('altered')) p
 cross join delivered d on d.rowid = c.nth
 where (c.copies <> 1 or c.altered)
   and case p.column1 when 'missing' then c.copies = 0 when 'duplicated' then c.copies > 1 else c.altered end;

-- name: scratch_order
-- Messages that the broker holds before the previously delivered message of their key. Duplicates and messages without an
-- acknowledgement are left out, as the ledger does not show when they first arrived.
insert into findings
select 'out_of_order', d.id, d.message_id, d.destination || ', found before message ' || earlier.id || ' of its key'
  from (select nth, place, lag(nth) over one_key as nth_before, lag(place) over one_key as place_before
          from compared
         where key_hash is not null and copies = 1 and answered
        window one_key as (partition by key_hash, destination, part order by nth)) c
 cross join delivered d on d.rowid = c.nth
 cross join delivered earlier on earlier.rowid = c.nth_before
 where c.place < c.place_before

-- name: scratch_delivered
select id, message_id, destination, position from delivered order by id

-- name: scratch_unsent
-- Finds the moved jobs that were neither delivered nor restored. An overdue or dead message is reported even if it was moved
-- before the verified period.
insert into findings
select case when u.id is not null and u.problem is null then 'waiting' else 'never_sent' end, m.id, u.message_id,
       coalesce(u.problem, 'deleted or discarded in the relay')
  from (select id from moved union select id from undelivered where problem is not null) m
  left join undelivered u on u.id = m.id
 where m.id not in (select id from delivered) and m.id not in delivered_otherwise and m.id not in taken_back

-- name: scratch_counts
select problem, count(*) from findings group by problem
 union all select 'moved', count(*) from moved
 union all select 'taken_back', count(*) from taken_back where id in (select id from moved)
 union all select 'delivered', count(*) from delivered

-- name: scratch_findings
select f.problem, f.id, cast(f.message_id as text), coalesce(m.native_id, u.native_id), f.detail
  from findings f
  left join moved m on m.id = f.id
  left join undelivered u on u.id = f.id
 where f.problem = :problem
 order by f.id
 limit :limit
