-- Triggers that do not fire in an ordinary session. A bulk load often disables them, and forgets them.
select format('trigger %I of relay.%I does not fire', t.tgname, c.relname),
       format('alter table relay.%I enable trigger %I;', c.relname, t.tgname)
  from pg_trigger t
  join pg_class c on c.oid = t.tgrelid
 where c.relnamespace = to_regnamespace('relay') and not t.tgisinternal and t.tgenabled in ('D', 'R')
 order by c.relname, t.tgname
