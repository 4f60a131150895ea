-- Jobs as their table has them, to be kept beside their messages while they may go back there.
select j.{id}::text as id, {saved} as job
  from {jobs} j
 where %(save)s and j.{id} = any (%(ids)s::text[]::{id_type}[])
