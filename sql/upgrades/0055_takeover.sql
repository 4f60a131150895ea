-- A new bridge waits for its table's former reader. The function relay.as_json is new too.
-- No function uses MD5 any more, because a server in FIPS mode refuses it.

alter table relay.source_tables add column is_taken boolean not null default true;
comment on column relay.source_tables.is_taken is 'False while a new bridge has not taken the table over from its former reader.';

-- The functions are installed here.

-- The names of the history's daily tables ended with an MD5 digest of the sink's name. A table with such a name would be taken for that of a
-- removed sink, and dropped. The sink is read from the table's constraint, because this server may refuse MD5 by now.
do $rename$
declare
  v_table record;
begin
  for v_table in
    select c.relname::text as old_name, relay.history_table(k.sink, to_date(substring(c.relname from 9 for 8), 'YYYYMMDD')) as new_name
      from pg_inherits i
      join pg_class c on c.oid = i.inhrelid
      join pg_constraint x on x.conrelid = c.oid and x.contype = 'c' and x.conislocal
     cross join substring(pg_get_constraintdef(x.oid) from 'sink = ''([^'']+)''::text.*delivered_at') k (sink)
     where i.inhparent = 'relay.history_batches'::regclass and c.relnamespace = 'relay'::regnamespace
       and c.relname ~ '^history_[0-9]{8}_' and k.sink is not null
  loop
    continue when v_table.old_name = v_table.new_name;
    execute format('alter table relay.%I rename to %I', v_table.old_name, v_table.new_name);
    execute format('alter index if exists relay.%I rename to %I',
                   overlay(v_table.old_name placing 'job_ids' from 1), overlay(v_table.new_name placing 'job_ids' from 1));
  end loop;
end
$rename$;
