-- Sequences of the whole database that are more than half used: a message is written with the application's own rows. The
-- column that owns a sequence may end earlier than the sequence. One that cannot be read matters unless it has 64 bits.
with sequences as (
  select s.seqrelid::regclass as name, d.refobjid::regclass as of_table, a.attname, s.seqstart as first,
         s.seqincrement > 0 as rises,
         case a.atttypid when 'smallint'::regtype then 32767 when 'integer'::regtype then 2147483647 end as column_max,
         s.seqmin, s.seqmax, has_sequence_privilege(s.seqrelid, 'select, usage') as is_readable
    from pg_sequence s
    join pg_class c on c.oid = s.seqrelid
    left join pg_depend d on d.classid = 'pg_class'::regclass and d.objid = s.seqrelid
                         and d.refclassid = 'pg_class'::regclass and d.deptype in ('a', 'i')
    left join pg_attribute a on a.attrelid = d.refobjid and a.attnum = d.refobjsubid
   where not s.seqcycle and c.relpersistence <> 't'
), used as (
  select *, case when rises then least(seqmax, column_max) else greatest(seqmin, -column_max - 1) end as last,
         case when is_readable then pg_sequence_last_value(name) end as value
    from sequences
)
select format('sequence %s is at %s; its limit is %s', name, value, last),
       -- The change of a column runs the checks of its table, which are the owner's code, with the rights of who changes it.
       -- SET ROLE would not do: that code can undo it.
       case when column_max is null or o.rolsuper then change
            else (select 'psql ' || string_agg(format('--%s=''%s''', key, replace(word, '''', '''\''''')), ' ' order by key desc)
                    from (values ('username', o.rolname::text), ('dbname', current_database()), ('command', change)) w (key, word))
       end,
       'sequence_half_used'
  from used
  join pg_class c on c.oid = used.name
  join pg_roles o on o.oid = c.relowner
 cross join concat(case when column_max is not null then format('alter table %s alter column %I type bigint; ', of_table, attname) end,
                   format('alter sequence %s as bigint no %s;', name, case when rises then 'maxvalue' else 'minvalue' end)) change
 where abs(value::numeric - first) > abs(last::numeric - first) / 2
union all
select format('sequences of schema %I that are smaller than bigint and that this role may not read: %s', n.nspname, count(*)),
       format('grant select on all sequences in schema %I to %I;', n.nspname, current_user),
       'not_checked'
  from used
  join pg_class c on c.oid = used.name
  join pg_namespace n on n.oid = c.relnamespace
 where not is_readable and abs(last::numeric) < 2 ^ 62
 group by n.nspname
